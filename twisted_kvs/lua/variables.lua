-- Saves the variables of a library as a text, and restores them from it.
--
-- `commands/node_state/variables.py` says why they cannot just stay in this process.
--
-- A library builds the same functions and tables whenever it loads, so each of these
-- *objects* has the same number in all processes.  The text has the contents of the objects
-- that have changed since, and of new tables.  The contents of a function are its upvalues.
-- After `n = n + 1` in the first function, the text is "o1;n1;n1;": the object 1 has one
-- upvalue, the number 1.
--
-- No code of the library, such as a metamethod, runs in this module.

local BYTES_MAX = 2 ^ 20
local getupvalue, next, type = debug.getupvalue, next, type
local WORDS = {[true] = "t;", [false] = "f;"}

local function is_object(value)
  return type(value) == "table" or type(value) == "function"
end

-- Returns the upvalues of a function, or the metatable and the keys and values of a table,
-- as a list with its length.
local function contents(object, sandbox)
  local list, count = {}, 0
  if type(object) == "table" then
    count, list[1] = 1, getmetatable(object) ~= sandbox.sealed and debug.getmetatable(object) or nil
    for key, value in next, object do
      list[count + 1], list[count + 2], count = key, value, count + 2
    end
  elseif debug.getinfo(object, "S").source == sandbox.origin then
    while getupvalue(object, count + 1) do
      count = count + 1
      list[count] = select(2, getupvalue(object, count))
    end
  end
  list.count = count
  return list
end

local function is_unchanged(object, first, sandbox)
  if type(object) == "function" then
    for at = 1, first.count do
      local _, value = getupvalue(object, at)
      if not rawequal(value, first[at]) then return false end
    end
    return true
  end
  local now = contents(object, sandbox)
  for at = 1, math.max(now.count, first.count) do
    if not rawequal(now[at], first[at]) then return false end
  end
  return true
end

local function precedes(one, other)
  if type(one) ~= type(other) then return type(one) < type(other) end
  return type(one) == "boolean" and other and not one or type(one) ~= "boolean" and one < other
end

-- Numbers the objects of a library that has just loaded.  `sandbox` has the source name of
-- libraries (`origin`), what read-only tables show as their metatable (`sealed`), the
-- name of each built-in value (`names`), and a function that finds one (`named`).
local function survey(functions, sandbox)
  local objects, numbers, firsts = {}, {}, {}
  local function add(value)
    if is_object(value) and not numbers[value] then
      objects[#objects + 1] = value
      numbers[value] = #objects
    end
  end
  -- Objects as keys have no order that all processes share, so they get no number here.
  local function add_values(from, pick)
    local keys = {}
    for key in next, from do keys[#keys + 1] = not is_object(key) and key or nil end
    table.sort(keys, precedes)
    for _, key in ipairs(keys) do add(pick and from[key][pick] or rawget(from, key)) end
  end
  add_values(functions, "callback")
  for number, object in ipairs(objects) do
    local first = contents(object, sandbox)
    firsts[number] = first
    for at = 1, type(object) == "table" and 1 or first.count do add(first[at]) end
    if type(object) == "table" then add_values(object) end
  end
  local is_whole = true
  for _, first in ipairs(firsts) do
    for at = 1, first.count do
      is_whole = is_whole and (numbers[first[at]] or not is_object(first[at]))
    end
  end
  return {objects = objects, numbers = numbers, firsts = firsts, sandbox = sandbox, is_whole = is_whole}
end

-- Returns the text for a surveyed library; nil if it would be too long, or if a variable has
-- a function or coroutine that a call has created.
local function save(surveyed)
  local objects, sandbox = surveyed.objects, surveyed.sandbox
  local words, size, new, new_numbers = {}, 0, {}, {}
  local function word_of(value)
    local kind = type(value)
    if kind == "nil" or kind == "boolean" then return WORDS[value] or "z;" end
    if kind == "number" then return ("n%.17g;"):format(value) end
    if kind == "string" then return "s" .. #value .. ";" .. value end
    local number, name = surveyed.numbers[value] or new_numbers[value], sandbox.names[value]
    if number then return "o" .. number .. ";" end
    if name then return not (kind == "table" and next(value)) and "b" .. name .. ";" end
    if kind ~= "table" then return nil end
    new[#new + 1], new_numbers[value] = value, #objects + #new + 1
    return word_of(value)
  end
  local function write(object)
    local list = contents(object, sandbox)
    list[-1], list[0] = object, list.count
    for at = -1, list.count do
      local word = word_of(list[at])
      if not word then return false end
      words[#words + 1], size = word, size + #word
    end
    return size <= BYTES_MAX
  end
  if not surveyed.is_whole then return nil end
  for number, object in ipairs(objects) do
    if not (is_unchanged(object, surveyed.firsts[number], sandbox) or write(object)) then return nil end
  end
  for _, object in ipairs(new) do
    if not write(object) then return nil end
  end
  return table.concat(words)
end

-- Gives a library that has just loaded the variables of a text.
local function restore(surveyed, text)
  local sandbox, new, at = surveyed.sandbox, {}, 1
  local function read()
    local mark, content, after = text:match("^(.)([^;]*);()", at)
    local number = tonumber(content)
    at = mark == "s" and after + number or after
    if mark == "s" then return text:sub(after, at - 1) end
    if mark == "b" then return sandbox.named(content) end
    if mark == "t" or mark == "f" then return mark == "t" end
    if mark ~= "o" then return number end
    new[number] = surveyed.objects[number] or new[number] or {}
    return new[number]
  end
  while at <= #text do
    local object, count = read(), read()
    if type(object) == "function" then
      for index = 1, count do debug.setupvalue(object, index, (read())) end
    else
      local metatable = read()
      if getmetatable(object) ~= sandbox.sealed then debug.setmetatable(object, metatable) end
      for key in next, object do rawset(object, key, nil) end
      for _ = 2, count, 2 do rawset(object, read(), (read())) end
    end
  end
end

return {survey = survey, save = save, restore = restore}
