# Sidekiq, with its schedule; tests/apps/queue_clients.py says how this runs.
exec("sidekiq", "--concurrency", "1", "--require", __FILE__) if ARGV == ["work"]
require "sidekiq"

URL = "redis://#{ENV.fetch("REDIS")}"
Sidekiq.redis = { url: URL }
Redis.silence_deprecations = true

class Note
  include Sidekiq::Worker

  def perform(name)
    sleep 0.1
    File.write(ENV.fetch("JOBS_LOG"), "#{name}\n", mode: "a")
  end
end

if Sidekiq.server?
  Sidekiq.options[:poll_interval_average] = 1
else
  $stdin.each_line do |line|
    name, delay_s = line.split
    Note.perform_in(delay_s.to_i, name)
  end
end
