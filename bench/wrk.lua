-- Sends the requests that load.py has prepared.
--
-- Arguments: seconds of warm-up; the first causal payload; for each thread a file of
-- requests, each followed by a zero byte.  Each thread uses the port above that of the
-- one before.  It prints "warm" and the number of its requests so far when the warm-up
-- is over.  A line of JSON follows at the end.

local ffi = require("ffi")
ffi.cdef("int clock_gettime(int clock, long *time);")

local requests, sent = {}, 0
local warm_at, new_ids, new_payloads, first_payload
-- Of answers that no request has continued from yet.
local payloads = {}

-- Lua's own clocks count whole seconds, or CPU time.
local function now()
  local time, monotonic = ffi.new("long[2]"), 1
  ffi.C.clock_gettime(monotonic, time)
  return tonumber(time[0]) + tonumber(time[1]) / 1e9
end

local function keep_payload(_, _, body)
  table.insert(payloads, body:match('"causal_payload": ?"(.-)"') or "")
end

local function with_payload(text)
  local head, body = text:match("^(.-\r\n\r\n)(.*)$")
  body = body:gsub("LAST_PAYLOAD", table.remove(payloads) or first_payload, 1)
  return head:gsub("Length: %d+", "Length: " .. #body, 1) .. body
end

local function with_id(text)
  local id = ("%012x%012x"):format(math.random(2 ^ 47), sent)
  return (text:gsub("Idempotency%-Key: %x+", "Idempotency-Key: " .. id, 1))
end

local threads, first_began = 0, now()

function setup(thread)
  thread.addr = wrk.lookup(wrk.host, tostring(wrk.port + threads))[1]
  threads = threads + 1
  thread:set("number", threads)
  thread:set("began", first_began)
end

function init(arguments)
  for text in assert(io.open(arguments[2 + number], "rb")):read("*a"):gmatch("%Z+") do
    table.insert(requests, text)
  end
  new_ids = requests[1]:find("Idempotency-Key", 1, true)
  new_payloads = requests[1]:find("LAST_PAYLOAD", 1, true)
  -- Without this function, wrk does not copy the answers.
  response = new_payloads and keep_payload or nil
  math.randomseed(now())
  warm_at, first_payload = began + tonumber(arguments[1]), arguments[2]
end

function request()
  sent = sent + 1
  if warm_at and now() > warm_at then
    warm_at = nil
    io.write("warm " .. sent .. "\n")
    io.flush()
  end
  -- The file is in random order.  Of a large store it has only some keys, which must
  -- not be repeated early: the node would have them in its caches.
  local text = requests[sent] or requests[math.random(#requests)]
  if new_payloads then text = with_payload(text) end
  if new_ids then text = with_id(text) end
  return text
end

function done(summary, latency)
  local errors = summary.errors
  print(('{"requests": %d, "p50_us": %d, "p99_us": %d, "refused": %d, "broken": %d}'):format(
    summary.requests, latency:percentile(50), latency:percentile(99), errors.status,
    errors.connect + errors.read + errors.write + errors.timeout
  ))
end
