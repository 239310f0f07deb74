# Sidekiq keeps each failed job in a sorted set; tests/apps/test_collections.py says how this runs.
require "set"
require "sidekiq"
require "sidekiq/api"
require "sidekiq/job_retry"

SIZE = Integer(ENV.fetch("SIZE"))
LIVE = SIZE / 100 # So many fail at a real worker, and half as many succeed at their retry.
PATIENCE_S = 180
URL = "redis://#{ENV.fetch("REDIS")}"
Sidekiq.redis = { url: URL, network_timeout: 30 }
Sidekiq.logger.level = :error
Sidekiq.options[:poll_interval_average] = 1
Redis.silence_deprecations = true

class Mail
  include Sidekiq::Worker
  sidekiq_retry_in { 86_400 }

  def perform(number)
    raise "the mail server is down" unless number.negative?
    File.write("ran", "#{number}\n", mode: "a")
  end
end
return if Sidekiq.server?

# Lets the test "kill" the primary, or "restart" it.
def primary(order)
  puts order
  $stdout.flush
  $stdin.gets
end

# Repeats something that may be done twice: a stall of a busy machine can cause a failover.
def patiently(until_time = Time.now + PATIENCE_S)
  yield
rescue Redis::CommandError => error
  error.message.match?(/TRYAGAIN|UNKNOWN/) && Time.now < until_time ? retry : raise
end

# Waits until the block returns at most a number; fails if its result stops falling.
def count_down(to = 0, &left)
  least, since = SIZE, Time.now
  while (count = patiently(&left)) > to
    least, since = count, Time.now if count < least
    raise "#{count} are left" if Time.now - since > PATIENCE_S
    sleep 0.2
  end
end

# Sidekiq adds retries one by one, which takes minutes.  So most are copies of a real one.
job = { class: "Mail", args: [0], queue: "default", retry: true, jid: "model" }
begin
  Sidekiq::JobRetry.new.local(Mail.new, Sidekiq.dump_json(job), "default") { Mail.new.perform(0) }
rescue Sidekiq::JobRetry::Skip
  model = Sidekiq::RetrySet.new.first.tap(&:delete)
end
due = (-LIVE / 2..-1).to_set
copies = [*LIVE...SIZE, *due].map do |number|
  copy = model.item.merge("args" => [number], "jid" => SecureRandom.hex(12))
  [number.negative? ? 0 : model.score + rand(1000), Sidekiq.dump_json(copy)]
end
unhurried = Redis.new(url: URL, read_timeout: 0)
copies.each_slice(20_000) { |some| patiently { unhurried.zadd("retry", some) } }
patiently { Mail.perform_bulk((0...LIVE).map { |number| [number] }) }
File.write("ran", "")
worker = spawn("sidekiq", "--require", __FILE__)
at_exit { Process.kill("KILL", worker) }

queue = Sidekiq::Queue.new
count_down(LIVE * 2 / 3) { queue.size }
primary("kill")
count_down(LIVE / 3) { queue.size }
primary("restart")
count_down { queue.size + (due - File.readlines("ran").map(&:to_i)).size }
count_down { ((0...SIZE).to_set ^ Sidekiq::RetrySet.new.map { |job| job.args.first }).size }
