-- Packs and unpacks big-endian integers and floats; Lua 5.1 has only doubles.

local byte, char, floor, frexp, ldexp = string.byte, string.char, math.floor, math.frexp, math.ldexp
local numbers = {}

-- Returns the lowest `size` bytes of a whole number, in two's complement.
function numbers.pack_integer(n, size)
  local bytes = {}
  for at = size, 1, -1 do
    bytes[at] = n % 256
    n = floor(n / 256)
  end
  return char(unpack(bytes, 1, size))
end

function numbers.unpack_integer(text, at, size, signed)
  -- A double is exact for six bytes.  Two exact halves are rounded only once, as in C.
  if size > 6 then
    local high = numbers.unpack_integer(text, at, size - 4, signed)
    return high * 2 ^ 32 + numbers.unpack_integer(text, at + size - 4, 4)
  end
  local n = byte(text, at)
  if signed and n > 127 then n = n - 256 end
  for place = at + 1, at + size - 1 do n = n * 256 + byte(text, place) end
  return n
end

-- Returns the number of fraction bits and the highest exponent of an IEEE 754 float.
local function layout(size)
  if size == 4 then return 23, 255 end
  return 52, 2047
end

function numbers.pack_float(n, size)
  local bits, top = layout(size)
  local sign = (n < 0 or 1 / n < 0) and top + 1 or 0
  local exponent, fraction = top, 0
  n = math.abs(n)
  if n ~= n then
    fraction = 2 ^ (bits - 1)
  elseif n < math.huge then
    local bias = (top - 1) / 2
    exponent = n == 0 and 1 or math.max(select(2, frexp(n)) - 1 + bias, 1)
    local exact = ldexp(n, bits + bias - exponent)
    fraction = floor(exact)
    local rest = exact - fraction
    if rest > 0.5 or rest == 0.5 and fraction % 2 == 1 then fraction = fraction + 1 end
    -- The leading one is not stored; it is missing in the smallest numbers.
    exponent, fraction = exponent - 1 + floor(fraction / 2 ^ bits), fraction % 2 ^ bits
    if exponent >= top then exponent, fraction = top, 0 end
  end
  local low = 8 * size - 16
  local high = (sign + exponent) * 2 ^ (bits - low) + floor(fraction / 2 ^ low)
  return numbers.pack_integer(high, 2) .. numbers.pack_integer(fraction, size - 2)
end

function numbers.unpack_float(text, at, size)
  local bits, top = layout(size)
  local low, high = 8 * size - 16, numbers.unpack_integer(text, at, 2)
  local exponent = floor(high / 2 ^ (bits - low)) % (top + 1)
  local fraction = high % 2 ^ (bits - low) * 2 ^ low + numbers.unpack_integer(text, at + 2, size - 2)
  local n
  if exponent == top then
    n = fraction == 0 and math.huge or 0 / 0
  else
    if exponent > 0 then fraction = fraction + 2 ^ bits end
    n = ldexp(fraction, math.max(exponent, 1) - (top - 1) / 2 - bits)
  end
  return high > 32767 and -n or n
end

-- Truncates a number as a C cast to a signed 64-bit integer does.
function numbers.whole(n)
  if not (n >= -2 ^ 63 and n < 2 ^ 63) then return -2 ^ 63 end
  return n < 0 and math.ceil(n) or floor(n)
end

-- Returns an argument of a library function as a number, or raises Lua's usual error.
function numbers.argument(value, place, name)
  return tonumber(value) or error(
    ("bad argument #%d to '%s' (number expected, got %s)"):format(place, name, type(value)), 0)
end

return numbers
