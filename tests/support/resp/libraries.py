"""Lua libraries for ``FUNCTION LOAD``."""

from __future__ import annotations

COUNTING = """#!lua name=counting
local n, words, held, call, json, null = 0, {}, nil
local function seven() return 7 end
redis.register_function('count', function(keys, args)
  n = n + 1
  for at = 1, args[1] or 0 do redis.call('GET', 'k' .. at) end
  return n
end)
redis.register_function{
  function_name = 'peek', flags = {'no-writes'}, callback = function() return n end}
redis.register_function('collect', function(keys, args)
  if not held then
    call, json, null = redis.call, cjson, cjson.null
    held = setmetatable({sum = 0, low = -math.huge, [true] = false}, {__index = seven})
    held.self, held[words] = held, math.floor
  end
  table.insert(words, args[1])
  held.self.sum = held.sum + 0.1
  return {
    table.concat(words, ','), held[words](#words + 0.5),
    string.format('%.17g %s', held.sum, tostring(held.low)),
    call('PING').ok, json.encode({null}), held[true] or held.missing}
end)
redis.register_function('hold', function(keys, args)
  held = args[1] == 'large' and string.rep('x', 2 ^ 21) or function() end
  return n
end)"""
"""A library whose functions change its variables."""


def library(name: str, body: str = "return 1", function: str = "") -> str:
    """Return a library with one function, which by default has the library's name."""
    callback = f"function(keys, args) {body} end"
    return (
        f"#!lua name={name}\nredis.register_function('{function or name}', {callback})"
    )
