-- Requests for wrk: gets or puts of 128-byte values under random keys, for jumpgate or for etcd's JSON gateway.
--
-- The arguments: the store, the operation, the number of keys, the number of requests that a connection sends at once (1), and a
-- file with the numbers of the keys to use, one a line (all by default).

local value, encoded_value = string.rep("v", 128), string.rep("dnZ2", 42) .. "dnY="
local letters = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"
local store, operation, keys, depth
local chosen = {}

function init(args)
   store, operation, keys, depth = args[1], args[2], tonumber(args[3]), tonumber(args[4] or 1)
   if args[5] then
      for number in io.lines(args[5]) do chosen[#chosen + 1] = tonumber(number) end
   end
   if store == "jumpgate" then wrk.headers["Content-Type"] = "application/octet-stream" end
end

local function base64(text)
   return (text:gsub("..?.?", function(group)
      local a, b, c = group:byte(1, 3)
      local bits, out = a * 65536 + (b or 0) * 256 + (c or 0), ""
      for nth = 0, 3 do
         local index = math.floor(bits / 64 ^ (3 - nth)) % 64 + 1
         out = out .. (nth > #group and "=" or letters:sub(index, index))
      end
      return out
   end))
end

local function one()
   local number = #chosen > 0 and chosen[math.random(#chosen)] or math.random(0, keys - 1)
   if store == "etcd" then
      local key = '{"key":"' .. base64(string.format("key-%07d", number))
      if operation == "get" then return wrk.format("POST", "/v3/kv/range", nil, key .. '"}') end
      return wrk.format("POST", "/v3/kv/put", nil, key .. '","value":"' .. encoded_value .. '"}')
   end
   local path = string.format("/v1/kv/key-%08d", number)
   return operation == "get" and wrk.format("GET", path) or wrk.format("PUT", path, nil, value)
end

-- wrk counts them itself, and goes on when all are answered.
function request()
   local requests = {}
   for nth = 1, depth do requests[nth] = one() end
   return table.concat(requests)
end

function done(summary, latency, requests)
   local errors = summary.errors
   local failed = errors.connect + errors.read + errors.write + errors.status + errors.timeout
   io.write(string.format("result requests=%d seconds=%.3f p50_us=%d p99_us=%d failed=%d\n",
      summary.requests, summary.duration / 1e6, latency:percentile(50), latency:percentile(99), failed))
end
