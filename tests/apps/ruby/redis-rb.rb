# redis-rb: transactions that retry, and feature flags with rollout.
require_relative "common"
require "rollout"

in_threads(5) do |n|
  redis = Redis.new(url: n.odd? ? OTHER_URL : URL)
  loop do
    redis.watch("visits")
    visits = redis.get("visits").to_i
    break n if redis.multi { |transaction| transaction.set("visits", visits + 1) }
  end
end
same Redis.new(url: URL).get("visits"), "20"

here, there = Rollout.new(Redis.new(url: URL)), Rollout.new(Redis.new(url: OTHER_URL))
here.activate(:sale)
same [there.features, there.active?(:sale)], [[:sale], true]
there.deactivate(:sale)
same here.active?(:sale), false
