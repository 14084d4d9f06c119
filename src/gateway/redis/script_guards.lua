-- Runs before each script. Some functions of Lua 5.1 crash the process on bad arguments, so these refuse them first.
local abs, error, select, type, find, gsub, unpack_all = math.abs, error, select, type, string.find, string.gsub, unpack

-- The number of items would overflow.
function unpack(list, first, last)
  first, last = first or 1, last or #list
  if not (abs(first) < 2^30 and abs(last) < 2^30) then error("too many results to unpack", 2) end
  return unpack_all(list, first, last)
end

-- Each repeated or optional item takes a frame of the stack. Lua 5.2 has the same limit.
local function checked(pattern)
  if type(pattern) == "string" and #pattern > 200 and select(2, gsub(pattern, "[?*+-]", "")) > 200 then
    error("pattern too complex", 3)
  end
  return pattern
end

function string.find(text, pattern, from, is_plain)
  return find(text, is_plain and pattern or checked(pattern), from, is_plain)
end

for _, name in ipairs({"match", "gmatch", "gfind"}) do
  local search = string[name]
  string[name] = function(text, pattern, from) return search(text, checked(pattern), from) end
end

-- Each call has 8 KiB on the stack, and its replacement may call it again. An error ends the script, so it needn't count back.
local depth = 0
function string.gsub(text, pattern, replacement, most)
  depth = depth + 1
  if depth > 32 then error("string.gsub is nested too deeply", 2) end
  local result, count = gsub(text, checked(pattern), replacement, most)
  depth = depth - 1
  return result, count
end
