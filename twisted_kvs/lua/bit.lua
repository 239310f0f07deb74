-- The library `bit`, with the interface of Lua BitOp: operations on 32 bits.

local numbers, floor = (...).numbers, math.floor
local WORD = 2 ^ 32

local function unsigned(value, place, name)
  -- Adding 1.5 * 2^52 rounds a double to the nearest integer.
  local n = (numbers.argument(value, place, name) + 1.5 * 2 ^ 52) % WORD
  return n == n and n or 0
end

local function signed(n)
  n = n % WORD
  return n < WORD / 2 and n or n - WORD
end

-- Returns the bitwise AND of two unsigned integers.
local function common(a, b)
  local both, worth = 0, 1
  while a > 0 and b > 0 do
    local x, y = a % 2, b % 2
    both, worth, a, b = both + x * y * worth, worth * 2, (a - x) / 2, (b - y) / 2
  end
  return both
end

local function rotated(n, by)
  return n * 2 ^ by % WORD + floor(n / 2 ^ (32 - by))
end

local bit = {}

for name, combine in pairs({
  band = common,
  bor = function(a, b) return a + b - common(a, b) end,
  bxor = function(a, b) return a + b - 2 * common(a, b) end,
}) do
  bit[name] = function(...)
    local all = {...}
    local n = unsigned(all[1], 1, name)
    for at = 2, select("#", ...) do n = combine(n, unsigned(all[at], at, name)) end
    return signed(n)
  end
end

for name, shift in pairs({
  lshift = function(n, by) return n * 2 ^ by end,
  rshift = function(n, by) return floor(n / 2 ^ by) end,
  arshift = function(n, by) return floor(signed(n) / 2 ^ by) end,
  rol = rotated,
  ror = function(n, by) return rotated(n, 32 - by) end,
}) do
  bit[name] = function(n, by)
    return signed(shift(unsigned(n, 1, name), unsigned(by, 2, name) % 32))
  end
end

function bit.tobit(n) return signed(unsigned(n, 1, "tobit")) end

function bit.bnot(n) return signed(-1 - unsigned(n, 1, "bnot")) end

function bit.bswap(n)
  local bytes = numbers.pack_integer(unsigned(n, 1, "bswap"), 4)
  return numbers.unpack_integer(bytes:reverse(), 1, 4, true)
end

function bit.tohex(n, digits)
  digits = signed(unsigned(digits or 8, 2, "tohex"))
  local all = (digits < 0 and "%08X" or "%08x"):format(unsigned(n, 1, "tohex"))
  return all:sub(9 - math.min(math.abs(digits), 8))
end

return bit
