# The cache of Rails, Rack::Attack on it, and the sessions of redis-rack.
require_relative "common"
require "active_support/all"
require "active_support/cache/redis_cache_store"
require "rack"
require "rack/attack"
require "rack/session/redis"

# Its default of a second is too short for a busy test machine.
def cache(url) = ActiveSupport::Cache.lookup_store(:redis_cache_store, url: "#{url}/1", read_timeout: 60)

account = lambda do |env|
  env["rack.session"]["user"] = "ada" if env["REQUEST_METHOD"] == "POST"
  env["rack.session"].destroy if env["REQUEST_METHOD"] == "DELETE"
  [200, {}, [env["rack.session"]["user"].to_s]]
end
browser = Rack::MockRequest.new(Rack::Session::Redis.new(account, redis_server: URL))
cookie = { "HTTP_COOKIE" => browser.post("/")["Set-Cookie"][/[^;]*/] }

here, there = cache(URL), cache(OTHER_URL)
same in_threads(25) { |n| cache(n.odd? ? OTHER_URL : URL).increment("hits", 1, expires_in: 600) }, [*1..100]

Rack::Attack.cache.store = here
Rack::Attack.throttle("searches", limit: 20, period: 1000.days) { "ada" }
guarded = Rack::MockRequest.new(Rack::Attack.new(->(_) { [200, {}, []] }))
# It makes a counter by GET and SET, so threads that begin together reset each other's counts.
same guarded.get("/").status, 200
same in_threads(20) { guarded.get("/").status }.tally, { 200 => 19, 429 => 61 }

rows = (1..MANY).to_h { |n| ["views/#{n}", [n]] }.merge("views/#{"ü" * 400}" => "a long key")
here.write_multi(rows)
same there.read_multi(*rows.keys), rows
here.delete_matched("views/*")
same there.read_multi(*rows.keys), {}
same there.read("hits", raw: true), "100"
here.clear
same there.read("hits", raw: true), nil

same browser.get("/", cookie).body, "ada"
browser.delete("/", cookie)
same browser.get("/", cookie).body, ""
