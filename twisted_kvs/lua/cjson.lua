-- The library `cjson`, with the results and the errors of Lua CJSON 2.1.

local byte, char, find, match, sub = string.byte, string.char, string.find, string.match, string.sub
local floor, next, type = math.floor, next, type

local NULL = newproxy(true)
getmetatable(NULL).__tostring = function() return "userdata: (nil)" end
getmetatable(NULL).__metatable = false

local DEFAULTS = {
  encode_max_depth = 1000, decode_max_depth = 1000, encode_number_precision = 14,
  encode_invalid_numbers = false, encode_keep_buffer = true, encode_sparse_array = false,
  decode_invalid_numbers = true,
}
-- An array is too sparse if it is longer than both `safe` and `ratio` times its items.
local settings, ratio, safe

local UNESCAPED = {['"'] = '"', ["\\"] = "\\", ["/"] = "/", b = "\b", f = "\f", n = "\n", r = "\r", t = "\t"}
local ESCAPED = {["\127"] = "\\u007f"}
for code = 0, 31 do ESCAPED[char(code)] = ("\\u%04x"):format(code) end
for letter, meant in pairs(UNESCAPED) do ESCAPED[meant] = "\\" .. letter end

-- Encoding.

local function refuse(value, why)
  error(("Cannot serialise %s: %s"):format(type(value), why), 0)
end

local function quoted(text)
  return '"' .. text:gsub('[%c"\\/]', ESCAPED) .. '"'
end

local function number(n)
  if n - n ~= 0 and not settings.encode_invalid_numbers then refuse(n, "must not be NaN or Inf") end
  return n ~= n and "nan" or ("%." .. settings.encode_number_precision .. "g"):format(n)
end

-- Returns the length of a table as an array; 0 if it is an object.
local function length(value)
  local count, last = 0, 0
  for key in next, value do
    if type(key) ~= "number" or key < 1 or key % 1 ~= 0 then return 0 end
    count, last = count + 1, key > last and key or last
  end
  if ratio == 0 or last <= safe or last <= ratio * count then return last end
  return settings.encode_sparse_array and 0 or refuse(value, "excessively sparse array")
end

local function encode(value, depth)
  local kind = type(value)
  if kind == "string" then return quoted(value) end
  if kind == "number" then return number(value) end
  if kind == "boolean" then return tostring(value) end
  if value == nil or value == NULL then return "null" end
  if kind ~= "table" then refuse(value, "type not supported") end
  if depth > settings.encode_max_depth then
    error(("Cannot serialise, excessive nesting (%d)"):format(depth), 0)
  end
  local items = {}
  for at = 1, length(value) do items[at] = encode(rawget(value, at), depth + 1) end
  if items[1] then return "[" .. table.concat(items, ",") .. "]" end
  for key, item in next, value do
    if type(key) == "number" then key = number(key) end
    if type(key) ~= "string" then refuse(key, "table key must be a number or string") end
    items[#items + 1] = quoted(key) .. ":" .. encode(item, depth + 1)
  end
  return "{" .. table.concat(items, ",") .. "}"
end

-- Decoding.

local MARKS = {
  [byte("{")] = "T_OBJ_BEGIN", [byte("}")] = "T_OBJ_END", [byte(":")] = "T_COLON",
  [byte("[")] = "T_ARR_BEGIN", [byte("]")] = "T_ARR_END", [byte(",")] = "T_COMMA",
}

local function utf8(code)
  if code < 0x80 then return char(code) end
  local rest, room = "", 0x40
  while code >= room do
    rest, code, room = char(0x80 + code % 0x40) .. rest, floor(code / 0x40), room / 2
  end
  return char(0x100 - 2 * room + code) .. rest
end

-- Decodes the \u escape at position `at`.  Returns its UTF-8 bytes and the position
-- after it; nil if the escape is invalid.
local function unicode(text, at)
  local code = tonumber(match(text, "^\\u(%x%x%x%x)", at) or "", 16)
  if not code then return nil end
  if code < 0xd800 or code > 0xdfff then return utf8(code), at + 6 end
  local low = tonumber(match(text, "^\\u([dD][c-fC-F]%x%x)", at + 6) or "", 16)
  if code > 0xdbff or not low then return nil end
  return utf8(0x10000 + (code - 0xd800) * 0x400 + low - 0xdc00), at + 12
end

local function string_token(text, first)
  local parts, at = nil, first + 1
  while true do
    local plain, stop = match(text, '^([^"\\%z]*)()', at)
    local mark, meant = byte(text, stop)
    if mark == 34 then
      return "T_STRING", first, stop + 1, parts and table.concat(parts) .. plain or plain
    end
    if mark ~= 92 then return "unexpected end of string", stop end
    local letter = sub(text, stop + 1, stop + 1)
    if letter == "u" then meant, at = unicode(text, stop) else meant, at = UNESCAPED[letter], stop + 2 end
    if not meant then
      return letter == "u" and "invalid unicode escape code" or "invalid escape code", stop
    end
    parts = parts or {}
    parts[#parts + 1] = plain .. meant
  end
end

-- Reads the next JSON token.  Returns its kind or an error text, its position, the
-- position after it, and its value if it has one.
local function token(text, at)
  local first = byte(text, at)
  if first and first <= 32 then
    at = match(text, "^[ \t\r\n]*()", at)
    first = byte(text, at)
  end
  if not first then return "T_END", at end
  if MARKS[first] then return MARKS[first], at, at + 1 end
  if first == 34 then return string_token(text, at) end
  local word, behind = match(text, "^([%w.+-]*)()", at)
  if word == "true" or word == "false" then return "T_BOOLEAN", at, behind, word == "true" end
  if word == "null" then return "T_NULL", at, behind, NULL end
  local n = first ~= 46 and tonumber(word)
  if n and not settings.decode_invalid_numbers then
    if first == 43 then return "invalid token", at end
    n = find(word, "^-?%d") and not find(word, "^-?0[%dxX]") and n
  end
  if n then return "T_NUMBER", at, behind, n end
  return find(word, "^[%d+-]") and "invalid number" or "invalid token", at
end

local function expected(what, kind, at)
  error(("Expected %s but found %s at character %d"):format(what, kind, at), 0)
end

-- Decodes the JSON value that begins with a token; also returns the position after it.
local function decode(text, depth, kind, at, behind, value)
  if value ~= nil then return value, behind end
  local is_object = kind == "T_OBJ_BEGIN"
  if not is_object and kind ~= "T_ARR_BEGIN" then expected("value", kind, at) end
  if depth > settings.decode_max_depth then
    error(("Found too many nested data structures (%d) at character %d"):format(depth, at), 0)
  end
  local items, count, closing = {}, 0, is_object and "T_OBJ_END" or "T_ARR_END"
  kind, at, behind, value = token(text, behind)
  if kind == closing then return items, behind end
  while true do
    count = count + 1
    local key = count
    if is_object then
      if kind ~= "T_STRING" then expected("object key string", kind, at) end
      key, kind, at, behind = value, token(text, behind)
      if kind ~= "T_COLON" then expected("colon", kind, at) end
      kind, at, behind, value = token(text, behind)
    end
    items[key], behind = decode(text, depth + 1, kind, at, behind, value)
    kind, at, behind = token(text, behind)
    if kind == closing then return items, behind end
    if kind ~= "T_COMMA" then
      expected(is_object and "comma or object end" or "comma or array end", kind, at)
    end
    kind, at, behind, value = token(text, behind)
  end
end

local library = {null = NULL}

function library.encode(...)
  if select("#", ...) ~= 1 then error("bad argument #1 to 'encode' (expected 1 argument)", 0) end
  return encode(..., 1)
end

function library.decode(text)
  if type(text) == "number" then text = tostring(text) end
  if type(text) ~= "string" then
    error(("bad argument #1 to 'decode' (string expected, got %s)"):format(type(text)), 0)
  end
  local value, behind = decode(text, 1, token(text, 1))
  local kind, at = token(text, behind)
  if kind ~= "T_END" then expected("the end", kind, at) end
  return value
end

for name, default in pairs(DEFAULTS) do
  library[name] = function(value)
    if value == "on" or value == "off" then value = value == "on" end
    if type(value) == type(default) then
      settings[name] = value
    elseif value ~= nil then
      error(("bad argument #1 to '%s' (%s expected)"):format(name, type(default)), 0)
    end
    return settings[name]
  end
end

local converts_sparse = library.encode_sparse_array

function library.encode_sparse_array(converts, new_ratio, new_safe)
  ratio, safe = tonumber(new_ratio) or ratio, tonumber(new_safe) or safe
  return converts_sparse(converts), ratio, safe
end

local INHERITS = {__index = DEFAULTS}
return {library = library, reset = function() settings, ratio, safe = setmetatable({}, INHERITS), 2, 10 end}
