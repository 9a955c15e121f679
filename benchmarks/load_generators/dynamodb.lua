-- A wrk script that sends GetItem or PutItem requests for random items to the DynamoDB API.
-- Arguments: the operation, the number of keys, and the ports. Threads are spread over the ports.
local next_thread = 0
local value = string.rep("v", 100)

function setup(thread)
   thread:set("number", next_thread)
   next_thread = next_thread + 1
end

function init(arguments)
   operation = arguments[1]
   keys = tonumber(arguments[2])
   math.randomseed(number + 1)
   wrk.method = "POST"
   wrk.headers["Content-Type"] = "application/x-amz-json-1.0"
   wrk.headers["X-Amz-Target"] = "DynamoDB_20120810." .. operation
   wrk.headers["X-Amz-Date"] = "20260101T000000Z"
   wrk.headers["Authorization"] = "AWS4-HMAC-SHA256 Credential=key/20260101/us-east-1/dynamodb/aws4_request, "
      .. "SignedHeaders=host, Signature=0"
   wrk.thread.addr = wrk.lookup("127.0.0.1", arguments[3 + number % (#arguments - 2)])[1]
end

function request()
   local key = string.format('"id": {"S": "k%015d"}', math.random(0, keys - 1))
   if operation == "PutItem" then
      return wrk.format(nil, "/", nil, '{"TableName": "bench", "Item": {' .. key .. ', "text": {"S": "' .. value .. '"}}}')
   end
   return wrk.format(nil, "/", nil, '{"TableName": "bench", "Key": {' .. key .. "}}")
end

function done(summary, latency, requests)
   local errors = summary.errors
   io.write(string.format(
      '{"operations": %d, "seconds": %.6f, "errors": %d}\n', summary.requests, summary.duration / 1e6,
      errors.connect + errors.read + errors.write + errors.status + errors.timeout))
end
