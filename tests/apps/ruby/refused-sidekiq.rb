# Sidekiq is a queue.
require_relative "common"
require "sidekiq/api"

Sidekiq.redis = { url: URL }
Sidekiq::Client.push("class" => "Mail", "args" => [])
same Sidekiq::Queue.new.size, 1
