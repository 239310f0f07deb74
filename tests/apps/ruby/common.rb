# What the programs share; tests/apps/test_applications.py says how they run.
require "redis"

URL, OTHER_URL = ENV.values_at("REDIS", "OTHER").map { |address| "redis://#{address}" }
MANY = 2000

def same(found, wanted)
  raise "found #{found.inspect[0, 500]}, wanted #{wanted.inspect[0, 500]}" if found != wanted
end

# Returns the results of a block, which four threads call so many times each.
def in_threads(times)
  Array.new(4) { |n| Thread.new { Array.new(times) { yield n } } }.flat_map(&:value).sort
end
