-- `redis.register_function`, by which the code of a library names its functions.

local FLAGS = {
  ["no-writes"] = true, ["allow-oom"] = true, ["allow-stale"] = true, ["no-cluster"] = true,
  ["allow-cross-slot-keys"] = true,
}
local TYPES = {function_name = "string", description = "string", callback = "function", flags = "table"}

local function demand(holds, text)
  if not holds then error({err = "ERR " .. text:format("redis.register_function")}) end
end

local function is_a(kind, value)
  return type(value) == kind or (kind == "string" and type(value) == "number")
end

local function named(given)
  demand(type(given) == "table",
    "calling %s with a single argument is only applicable to Lua table (representing named arguments).")
  local entry = {}
  for key, value in next, given do
    demand(is_a("string", key), "named argument key given to %s is not a string")
    key = tostring(key):lower()
    demand(TYPES[key], "unknown argument given to %s")
    demand(is_a(TYPES[key], value), key == "flags"
      and "flags argument to %s must be a table representing function flags"
      or key .. " argument given to %s must be a " .. TYPES[key])
    entry[key] = TYPES[key] == "string" and tostring(value) or value
  end
  demand(entry.function_name, "%s must get a function name argument")
  demand(entry.callback, "%s must get a callback argument")
  return entry
end

local function positional(name, callback)
  demand(is_a("string", name), "first argument to %s must be a string")
  demand(is_a("function", callback), "second argument to %s must be a function")
  return {function_name = tostring(name), callback = callback}
end

-- Adds a function to `registered`, under its name in lower case.
return function(registered, ...)
  local count, flags = select("#", ...), {}
  demand(registered, "%s can only be called on FUNCTION LOAD command")
  demand(count == 1 or count == 2, "wrong number of arguments to %s")
  local entry = (count == 1 and named or positional)(...)
  for at, flag in ipairs(entry.flags or flags) do
    flags[at] = tostring(flag):lower()
    demand(FLAGS[flags[at]], "unknown flag given")
  end
  local name = entry.function_name:lower()
  demand(name:find("^[a-z0-9_]+$"),
    "Library names can only contain letters, numbers, or underscores(_) and must be at least one character long")
  demand(not registered[name], "Function already exists in the library")
  entry.flags, registered[name] = flags, entry
end
