-- The library `struct`, as on a little-endian machine of 64 bits.

local numbers = (...).numbers
local SIZES = {b = 1, h = 2, i = 4, l = 8, t = 8, f = 4, d = 8, x = 1, c = 1, s = 0}

-- Calls `visit` for each field of a format, with its letter, its size, its offset after
-- padding, and a function for the byte order.  `visit` returns the offset after the
-- field.
local function each_field(format, offset, name, visit)
  if type(format) ~= "string" then
    error(("bad argument #1 to '%s' (string expected, got %s)"):format(name, type(format)), 0)
  end
  local ordered, alignment = string.reverse, 1
  for letter, digits in format:gmatch("([^ ])(%d*)") do
    local size = tonumber(digits) or SIZES[letter:lower()]
    if letter == ">" then ordered = tostring
    elseif letter == "<" then ordered = string.reverse
    elseif letter == "!" then alignment = math.max(size or 8, 1)
    elseif not letter:find("[bBhHiIlLTfdxcs]") then
      error(("bad argument #1 to '%s' (invalid format option '%s')"):format(name, letter), 0)
    elseif letter ~= "c" and size > 32 then
      error(("integral size %d is larger than limit of 32"):format(size), 0)
    else
      local step = (letter == "c" or size == 0) and 1 or math.min(size, alignment)
      offset = visit(letter, size, offset + -offset % step, ordered)
    end
  end
  return offset
end

local struct = {}

function struct.pack(format, ...)
  local out, length, values, taken = {}, 0, {...}, 0
  each_field(format, 0, "pack", function(letter, size, offset, ordered)
    local field = "\0"
    if letter ~= "x" then taken = taken + 1 end
    local value = values[taken]
    if letter == "c" or letter == "s" then
      field = (type(value) == "string" or type(value) == "number") and tostring(value)
      if not field or #field < size then
        local why = field and "string too short" or "string expected, got " .. type(value)
        error(("bad argument #%d to 'pack' (%s)"):format(taken + 1, why), 0)
      end
      field = field:sub(1, size > 0 and size or -1) .. (letter == "s" and "\0" or "")
    elseif letter == "f" or letter == "d" then
      field = ordered(numbers.pack_float(numbers.argument(value, taken + 1, "pack"), size))
    elseif letter ~= "x" then
      local n = numbers.argument(value, taken + 1, "pack")
      field = ordered(numbers.pack_integer(n >= 2 ^ 63 and n < 2 ^ 64 and n or numbers.whole(n), size))
    end
    out[#out + 1] = ("\0"):rep(offset - length) .. field
    length = offset + #field
    return length
  end)
  return table.concat(out)
end

function struct.unpack(format, text, first)
  local values = {}
  first = tonumber(first) or 1
  if first < 1 then error("bad argument #3 to 'unpack' (offset must be 1 or greater)", 0) end
  if type(text) ~= "string" then
    error(("bad argument #2 to 'unpack' (string expected, got %s)"):format(type(text)), 0)
  end
  local behind = each_field(format, first - 1, "unpack", function(letter, size, offset, ordered)
    if letter == "s" then
      size = (text:find("\0", offset + 1, true) or error("unfinished string in data", 0)) - offset
    elseif letter == "c" and size == 0 then
      size = tonumber(table.remove(values)) or error("format 'c0' needs a previous size", 0)
    end
    if size < 0 or offset + size > #text then
      error("bad argument #2 to 'unpack' (data string too short)", 0)
    end
    local field = text:sub(offset + 1, offset + size)
    if letter == "c" or letter == "s" then
      values[#values + 1] = letter == "s" and field:sub(1, -2) or field
    elseif letter == "f" or letter == "d" then
      values[#values + 1] = numbers.unpack_float(ordered(field), 1, size)
    elseif letter ~= "x" then
      values[#values + 1] = numbers.unpack_integer(ordered(field), 1, size, letter == letter:lower())
    end
    return offset + size
  end)
  values[#values + 1] = behind + 1
  return unpack(values)
end

function struct.size(format)
  return each_field(format, 0, "size", function(letter, size, offset)
    if size == 0 then
      error(("bad argument #1 to 'size' (option '%s' has no fixed size)"):format(letter == "s" and "s" or "c0"), 0)
    end
    return offset + size
  end)
end

return struct
