-- The sandbox: the globals that a script may use, and the loop that runs scripts for
-- `process.py`.
--
-- Invariant: a script gets only tables that are made for its run, and functions that
-- keep nothing.  So it can leave nothing behind for the next one.  A library stays loaded,
-- but only for a call that brings the variables which the last call has left.

local modules = ...
local encode, decode = modules.cmsgpack.encode, modules.cmsgpack.decode
local SCRIPT, FUNCTION = "@user_script", "@user_function"
local READ_ONLY = "Attempt to modify a readonly table"
local KEPT_KB = 4096
-- The CPU time in which a library must register its functions, as in Redis.
local LOAD_S = 0.5
-- The message by which the node aborts a script, in place of the answer to a call.
local END = encode({})

-- Collect all garbage at once whenever the memory has doubled.  The small steps of the
-- default fall behind a script that makes long strings, until it runs out of memory.
collectgarbage("setstepmul", 0)

local receive, send, out_of_memory, main
-- State of the running script: its globals and libraries, the current coroutine,
-- whether the node has aborted it, and whether it has set the seed of `math.random`.
local globals, views, natives, thread, ended, seeded
-- Whether it is a SCRIPT or a FUNCTION; while a library loads, its functions so far.
local origin, registered

-- Passes on the results of a protected call, but does not let a script catch an
-- out-of-memory error or an abort by the node.
local function passed(ok, ...)
  if not ok and ... == "not enough memory" then os.exit(out_of_memory) end
  if ended then error("the script was ended", 0) end
  return ok, ...
end

local function ask(request)
  passed(true)
  send(request)
  local message = receive()
  ended = message == END
  passed(true)
  return decode(message)[1]
end

-- Returns the line that a script has reached, for errors.
local function place()
  for level = 2, 20 do
    local frame = debug.getinfo(level, "Sl")
    if not frame or frame.source == origin then return frame and frame.currentline end
  end
end

local function where()
  local line = place()
  return line and ("%s:%d: "):format(origin:sub(2), line) or ""
end

-- Wraps `f` in a C function.  After the tail call `return f()`, Lua would have
-- forgotten the script's line number, which errors must name.  The only C function that
-- Lua code can make is a wrapped coroutine, which must not fail; so a debug hook raises
-- the error in the caller.
local function native(f)
  local function serve(ok, ...)
    if ok then return serve(pcall(f, coroutine.yield(...))) end
    local why = ...
    if why == "not enough memory" then os.exit(out_of_memory) end
    debug.sethook(thread, function()
      debug.sethook()
      -- As in Lua, an error has no line if the caller is a C function, such as `pcall`.
      local caller = debug.getinfo(3, "S")
      local has_line = type(why) == "string" and caller and caller.what ~= "C"
      error(has_line and where() .. why or why, 0)
    end, "r")
    return serve(true)
  end
  return coroutine.wrap(function(...) return serve(pcall(f, ...)) end)
end

local function read_only() error(READ_ONLY, 2) end

-- What `getmetatable` shows of strings, globals and libraries.
local SEALED = newproxy(true)
getmetatable(SEALED).__newindex, getmetatable(SEALED).__metatable = read_only, false
getmetatable("").__metatable = SEALED

local function guard(index)
  return {__index = index, __newindex = read_only, __metatable = SEALED}
end

local function copy(from, names)
  local to = {}
  for name in names:gmatch("%S+") do to[name] = from[name] end
  return to
end

-- The functions that are safe as they are, and those that need a check.

local base = copy(_G, [[
  _VERSION assert error gcinfo getmetatable ipairs next pairs rawequal select tonumber tostring type
]])

local function with_text(ok, ...)
  if not ok and type(...) == "table" and type(rawget(..., "err")) == "string" then
    return false, (...).err
  end
  return ok, ...
end

function base.pcall(...) return with_text(passed(pcall(...))) end

function base.xpcall(f, handler) return passed(xpcall(f, handler)) end

for name, change in pairs({rawset = rawset, setmetatable = setmetatable}) do
  base[name] = function(value, ...)
    if rawequal(getmetatable(value), SEALED) then error(READ_ONLY) end
    return change(value, ...)
  end
end

function base.unpack(list, ...)
  local first, last = ...
  -- Lua 5.1 writes behind its stack if the count overflows (CVE-2025-46817).
  if not (math.abs(first or 1) + math.abs(last or 1) < 2 ^ 30) then
    error("too many results to unpack", 2)
  end
  return unpack(list, ...)
end

function base.collectgarbage(what)
  return (what == nil or what == "collect" or what == "count") and collectgarbage(what) or 0
end

-- Bytecode is not verified, and could read and write any memory.
local function compile(source)
  local f, why = loadstring((source:gsub("^\27", "?")), origin)
  passed(f, why)
  return f, why
end

function base.loadstring(source)
  local f, why = compile(source)
  return f and setfenv(f, globals), why
end

local coroutines = copy(coroutine, "create status")

function coroutines.running()
  return main ~= thread and thread or nil
end

function coroutines.yield(...)
  if main == thread then error("attempt to yield across metamethod/C-call boundary", 0) end
  return coroutine.yield(...)
end

local function returned_to(outer, ...)
  thread = outer
  return passed(...)
end

function coroutines.resume(inner, ...)
  if type(inner) ~= "thread" then error("bad argument #1 to 'resume' (coroutine expected)", 2) end
  local outer = thread
  thread = inner
  return returned_to(outer, coroutine.resume(inner, ...))
end

local function raised(ok, ...)
  if not ok then error(..., 0) end
  return ...
end

function coroutines.wrap(f)
  local inner = coroutine.create(f)
  return function(...) return raised(coroutines.resume(inner, ...)) end
end

local mathematics = {}
for name, value in pairs(math) do mathematics[name] = value end

function mathematics.randomseed(seed)
  seeded = true
  math.randomseed(seed)
end

-- The name of each built-in value, such as "redis.call", for the variables of libraries.
local names = setmetatable({}, {__mode = "k"})

local function name_members(prefix, library)
  for key, value in pairs(library) do
    if type(value) ~= "number" and type(value) ~= "string" then names[value] = prefix .. key end
  end
end

local GUARDS = {
  coroutine = guard(coroutines), math = guard(mathematics), string = guard(string), table = guard(table),
  os = guard({clock = os.clock}),
}
for name, library in pairs({
  bit = modules.bit, cjson = modules.cjson.library, cmsgpack = modules.cmsgpack.library,
  redis = modules.redis.library, struct = modules.struct,
}) do
  name_members(name .. ".", library)
  GUARDS[name] = guard(function(_, key)
    local value = library[key]
    if type(value) ~= "function" then return value end
    if not natives[value] then
      natives[value] = native(value)
      names[natives[value]] = names[value]
    end
    return natives[value]
  end)
end

for _, name in ipairs({"coroutine", "math", "string", "table", "os"}) do
  name_members(name .. ".", GUARDS[name].__index)
end

-- Its name in Valkey, from which libraries may be imported.
GUARDS.server = GUARDS.redis

local function global(name)
  if GUARDS[name] and not views[name] then
    views[name] = setmetatable({}, GUARDS[name])
    names[views[name]] = name
  end
  return views[name] or base[name]
end

function base.rawget(from, key)
  if from == globals then return global(key) end
  return rawget(from, key)
end

name_members("", base)

local function named(name)
  local library, key = name:match("^(.*)%.(.*)$")
  return library and global(library)[key] or global(name)
end

local function missing(name)
  error(("Script attempted to access nonexistent global variable '%s'"):format(tostring(name)), 3)
end

-- While a library loads, it sees only this part of `redis`.
local loading = copy(modules.redis.library, [[
  LOG_DEBUG LOG_VERBOSE LOG_NOTICE LOG_WARNING REDIS_VERSION REDIS_VERSION_NUM log
]])

function loading.register_function(...) modules.registry(registered, ...) end

local LOADING = guard(function(_, name) return loading[name] or missing(name) end)

local GLOBALS = guard(function(_, name)
  if registered then return GUARDS[name] == GUARDS.redis and setmetatable({}, LOADING) or missing(name) end
  return views[name] or base[name] or global(name) or missing(name)
end)

-- Running scripts.

-- The compiled scripts, by source.  To compile a library's script takes longer than to
-- run it.  They count against each script's memory, so they are dropped above 2 MiB.
local compiled = {[SCRIPT] = {}, [FUNCTION] = {}}
-- The loaded libraries, by source: their `globals` and `functions`, the result of
-- `variables.survey`, and the text of the `variables` that they have now.
local libraries = {}
local FOR_VARIABLES = {origin = FUNCTION, sealed = SEALED, names = names, named = named}

local function prepare(source)
  local script, why = compiled[origin][source]
  if not script then script, why = compile(source) end
  compiled[origin][source] = script
  local what = origin == SCRIPT and "script (new function): " or "function: "
  return script, why and "ERR Error compiling " .. what .. why
end

local function with_place(why)
  if type(why) == "table" then
    why = rawget(why, "err")
    why = type(why) == "string" and why or "ERR unknown error"
  else
    why = "ERR " .. tostring(why):gsub("^sandbox:%d+: ", where())
  end
  return {text = why, line = place()}
end

-- Runs the code of a library, and returns its functions.
local function register(code, is_timed)
  local functions, limit = {}, is_timed and os.clock() + LOAD_S
  local function check_time()
    if os.clock() > limit then debug.sethook(); error({err = "ERR FUNCTION LOAD timeout"}) end
  end
  if limit then debug.sethook(check_time, "", 100000) end
  registered = functions
  code()
  registered = nil
  if limit then check_time() end
  return functions
end

local function call_function(library, code, name, keys, args)
  if not library.functions then
    library.functions = register(code)
    local surveyed = modules.variables.survey(library.functions, FOR_VARIABLES)
    modules.variables.restore(surveyed, library.variables)
    library.surveyed = surveyed
  end
  local entry = library.functions[name:lower()] or error({err = "ERR Function not found"})
  return entry.callback(keys, args)
end

-- Gives the node the variables that a call has changed.  If they cannot be saved, the next
-- call loads the library anew.
local function keep_variables(library, source)
  local text = library.surveyed and not next(globals) and modules.variables.save(library.surveyed)
  if (text or "") ~= library.variables then ask(encode({"variables", text or ""})) end
  if text then libraries[source], library.variables = library, text end
end

local function loaded(ok, result)
  if not ok then return {err = "ERR Error registering functions: " .. (result.text or result)} end
  local entries = {}
  for _, entry in pairs(result) do entries[#entries + 1], entry.callback = entry, nil end
  return entries
end

local function run(source, name, keys, args, is_function, variables)
  origin = is_function and FUNCTION or SCRIPT
  local script, why = prepare(source)
  if not script then return {"result", {err = why}} end
  local body, library = script, variables and libraries[source]
  if variables then
    if not (library and library.variables == variables) then
      library = {variables = variables, globals = setmetatable({}, GLOBALS)}
    end
    libraries[source] = nil -- An aborted call leaves the library in an unknown state.
    body = function() return call_function(library, script, name, keys, args) end
  elseif is_function then
    body = function() return register(script, true) end
  end
  globals, natives = library and library.globals or setmetatable({}, GLOBALS), {}
  views = is_function and {_G = globals} or {KEYS = keys, ARGV = args, _G = globals}
  if is_function then names[globals] = "_G" end
  modules.cjson.reset()
  modules.redis.reset(ask)
  setfenv(script, globals)
  local ok, result = xpcall(body, with_place)
  debug.sethook()
  setfenv(script, {})
  local flushed, failure = pcall(modules.redis.finish)
  if flushed and library then flushed, failure = pcall(keep_variables, library, source) end
  if ended then return {"limit", "the script was ended"} end
  assert(passed(flushed, failure))
  if is_function and name == "" then return {"result", loaded(passed(ok, result))} end
  if passed(ok, result) then
    ok, result = passed(pcall(modules.redis.reply, result))
    return {ok and "result" or "limit", result}
  end
  -- The error is a string if the stack had no room to call `with_place`.
  if type(result) == "string" then
    return {"limit", "the script calls functions too deeply (stack overflow)"}
  end
  local where = result.line and (" script: %s, on %s:%d."):format(name, origin, result.line)
  return {"result", {err = result.text .. (where or "")}}
end

local function answer(request)
  if request[1] == "run" then return run(unpack(request, 2)) end
  return {"result", select(2, prepare(request[2])) or ""}
end

return function(receiving, sending, seed, status)
  receive, send, out_of_memory, seeded = receiving, sending, status, true
  -- The loop runs in a coroutine, since `native` cannot set a hook on the main thread.
  main = coroutine.create(function()
    while true do
      if seeded then seed = seed + 1; math.randomseed(seed) end
      thread, ended, seeded, origin = main, false, false, SCRIPT
      send(encode(answer(decode(receive()))))
      globals, views, natives, registered = nil, nil, nil, nil
      -- Lua 5.1 does not collect when it runs out of memory.
      if collectgarbage("count") > KEPT_KB then
        collectgarbage()
        if collectgarbage("count") > KEPT_KB / 2 then
          compiled, libraries = {[SCRIPT] = {}, [FUNCTION] = {}}, {}
          collectgarbage()
        end
      end
    end
  end)
  error(select(2, coroutine.resume(main)), 0)
end
