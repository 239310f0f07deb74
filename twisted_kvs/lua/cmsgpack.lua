-- The library `cmsgpack`.  The messages between the node and this process use it, too.

local numbers = (...).numbers
local pack_integer, unpack_integer = numbers.pack_integer, numbers.unpack_integer
local byte, char, sub, next, type = string.byte, string.char, string.sub, next, type

-- Returns the MessagePack header of a string, an array or a map of this length.
local function head(length, short, short_end, medium)
  if length < short_end then return char(short + length) end
  if length < 2 ^ 16 then return char(medium) .. pack_integer(length, 2) end
  return char(medium + 1) .. pack_integer(length, 4)
end

local function number(n)
  if n >= -32 and n < 128 and n % 1 == 0 then return char(n % 256) end
  if n ~= numbers.whole(n) then
    local single = numbers.pack_float(n, 4)
    if numbers.unpack_float(single, 1, 4) == n then return "\202" .. single end
    return "\203" .. numbers.pack_float(n, 8)
  end
  local code, size = n < 0 and 0xd0 or 0xcc, 1
  while n >= 256 ^ size or n < -256 ^ size / 2 do code, size = code + 1, size * 2 end
  return char(code) .. pack_integer(n, size)
end

-- Returns how many entries a table has, and whether they are an array.
local function measure(value)
  local count, last = 0, 0
  for key in next, value do
    count = count + 1
    if type(key) ~= "number" or key < 1 or key % 1 ~= 0 then key = math.huge end
    if key > last then last = key end
  end
  return count, count == last
end

-- Appends a value to `out` as MessagePack.  Tables nested deeper than `depth` become
-- nil.  With `binary`, strings get the type bin instead of str.
local function write(out, value, depth, binary)
  local kind = type(value)
  if kind == "string" then
    local length = #value
    if binary then
      out[#out + 1] = length < 256 and char(0xc4, length) or head(length, 0, 0, 0xc5)
    else
      local is_small = length >= 32 and length < 256
      out[#out + 1] = is_small and char(0xd9, length) or head(length, 0xa0, 32, 0xda)
    end
    out[#out + 1] = value
  elseif kind == "number" then
    out[#out + 1] = number(value)
  elseif kind == "boolean" then
    out[#out + 1] = value and "\195" or "\194"
  elseif kind == "table" and depth > 0 then
    local count, is_array = measure(value)
    if is_array then
      out[#out + 1] = head(count, 0x90, 16, 0xdc)
      for at = 1, count do write(out, value[at], depth - 1, binary) end
    else
      out[#out + 1] = head(count, 0x80, 16, 0xde)
      for key, item in next, value do
        write(out, key, depth - 1, binary)
        write(out, item, depth - 1, binary)
      end
    end
  else
    out[#out + 1] = "\192"
  end
  return out
end

-- Maps a MessagePack type byte to its type, and the size of its number or length field.
local FORMS = {[0xca] = {"float", 4}, [0xcb] = {"float", 8}}
for first, form in pairs({
  [0xc4] = {"string", 1, 2, 4}, [0xd9] = {"string", 1, 2, 4},
  [0xcc] = {"natural", 1, 2, 4, 8}, [0xd0] = {"integer", 1, 2, 4, 8},
  [0xdc] = {"array", 2, 4}, [0xde] = {"map", 2, 4},
}) do
  for at = 2, #form do FORMS[first + at - 2] = {form[1], form[at]} end
end

local function missing() error("Missing bytes in input.", 0) end

-- Decodes the MessagePack value at position `at`; also returns the position after it.
local function read(text, at)
  local first = byte(text, at) or missing()
  local kind, n
  at = at + 1
  if first < 0x80 then return first, at
  elseif first < 0x90 then kind, n = "map", first - 0x80
  elseif first < 0xa0 then kind, n = "array", first - 0x90
  elseif first < 0xc0 then kind, n = "string", first - 0xa0
  elseif first >= 0xe0 then return first - 256, at
  elseif first == 0xc0 then return nil, at
  elseif first == 0xc2 or first == 0xc3 then return first == 0xc3, at
  else
    local form = FORMS[first] or error("Bad data format in input.", 0)
    local size = form[2]
    if at + size - 1 > #text then missing() end
    kind = form[1]
    if kind == "float" then return numbers.unpack_float(text, at, size), at + size end
    n, at = unpack_integer(text, at, size, kind == "integer"), at + size
  end
  if kind == "string" then
    if at + n - 1 > #text then missing() end
    return sub(text, at, at + n - 1), at + n
  elseif kind == "array" or kind == "map" then
    local items = {}
    for place = 1, n do
      local key = place
      if kind == "map" then key, at = read(text, at) end
      items[key], at = read(text, at)
    end
    return items, at
  end
  return n, at
end

-- Decodes up to `limit` values.  Returns the next offset (-1 at the end), and the
-- values.
local function read_some(text, limit, offset)
  if type(text) ~= "string" then error("MessagePack decoding needs a string as input.", 0) end
  if offset < 0 or limit < 0 or offset > #text then
    error(("Invalid request to unpack with offset of %d and limit of %d."):format(offset, limit), 0)
  end
  local values, count, at = {}, 0, offset + 1
  while at <= #text and count < limit do
    count = count + 1
    values[count], at = read(text, at)
  end
  return at > #text and -1 or at - 1, unpack(values, 1, count)
end

local library = {}

function library.pack(...)
  local out, values, count = {}, {...}, select("#", ...)
  if count == 0 then error("bad argument #0 to 'pack' (MessagePack pack needs input.)", 0) end
  for at = 1, count do write(out, values[at], 16) end
  return table.concat(out)
end

function library.unpack(text) return select(2, read_some(text, math.huge, 0)) end

function library.unpack_one(text, offset) return read_some(text, 1, tonumber(offset) or 0) end

function library.unpack_limit(text, limit, offset)
  return read_some(text, numbers.argument(limit, 2, "unpack_limit"), tonumber(offset) or 0)
end

-- Encodes a `redis.call` for the node, like `encode({"call", words, protocol})` but in
-- half the time; scripts make many calls.
local function encode_call(words, protocol)
  for at = 1, #words do
    local length = #words[at]
    words[at] = (length < 256 and char(0xc4, length) or head(length, 0, 0, 0xc5)) .. words[at]
  end
  return "\147\196\4call" .. head(#words, 0x90, 16, 0xdc) .. table.concat(words) .. char(protocol)
end

return {
  library = library,
  encode_call = encode_call,
  encode = function(value) return table.concat(write({}, value, math.huge, true)) end,
  decode = function(text) return (read(text, 1)) end,
}
