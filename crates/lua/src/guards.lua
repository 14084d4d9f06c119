-- Runs before each script. Some functions of Lua 5.1 crash the process on bad arguments, so these refuse them first.
local abs, error, select, type, find, gsub, unpack_all = math.abs, error, select, type, string.find, string.gsub, unpack

-- The number of items would overflow.
function unpack(list, first, last)
  if type(list) ~= "table" then error("bad argument #1 to 'unpack' (table expected, got " .. type(list) .. ")", 2) end
  first, last = first or 1, last or #list
  if not (abs(first) < 2^30 and abs(last) < 2^30) then error("too many results to unpack", 2) end
  return unpack_all(list, first, last)
end

-- Each repeated or optional item of a pattern takes a frame of the stack. The text is checked here, too, because only here
-- the error names the script's line.
local function check(name, text, pattern)
  if type(text) ~= "string" and type(text) ~= "number" then
    error("bad argument #1 to '" .. name .. "' (string expected, got " .. type(text) .. ")", 3)
  end
  if type(pattern) == "string" and #pattern > 200 and select(2, gsub(pattern, "[?*+-]", "")) > 200 then
    error("pattern too complex: it has more than 200 of ?*+-", 3)
  end
end

function string.find(text, pattern, from, is_plain)
  check("find", text, not is_plain and pattern)
  return find(text, pattern, from, is_plain)
end

for _, name in ipairs({"match", "gmatch", "gfind"}) do
  local search = string[name]
  string[name] = function(text, pattern, from)
    check(name, text, pattern)
    return search(text, pattern, from)
  end
end

-- Each call has 8 KiB on the stack, and its replacement may call it again. After an error `depth` is too high, but the
-- script has ended.
local depth = 0
function string.gsub(text, pattern, replacement, most)
  check("gsub", text, pattern)
  depth = depth + 1
  if depth > 32 then error("string.gsub is nested too deeply", 2) end
  local result, count = gsub(text, pattern, replacement, most)
  depth = depth - 1
  return result, count
end
