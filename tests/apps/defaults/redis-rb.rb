# redis-rb with no option set; tests/failover/test_defaults.py says how it runs.
require "json"
require "redis"

addresses = JSON.parse(ENV["ADDRESSES"]).map do |host, port|
  { host: host, port: port, password: ENV["KVS_TOKEN"] }
end
where = addresses.first
where = where.merge(host: "kvs", sentinels: addresses) if ENV["WAY"] == "sentinel"
REDIS = Redis.new(**where, ssl: true, ssl_params: { ca_file: ENV["KVS_CA"] })

def send_commands(form, commands)
  return [REDIS.call(*commands.first)] if form == "single"

  REDIS.public_send(form == "transaction" ? :multi : :pipelined) do |batch|
    commands.each { |command| batch.call(*command) }
  end
end

$stdout.sync = true
$stdin.each_line do |line|
  puts JSON.generate(replies: send_commands(*JSON.parse(line)))
rescue Redis::BaseError, OpenSSL::SSL::SSLError, SystemCallError => e
  puts JSON.generate(error: "#{e.class}: #{e.message}")
end
