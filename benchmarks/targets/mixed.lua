-- Sends the requests of a file in turn. A zero byte ends each one.
local requests, count = {}, 0
function init(arguments)
  for text in io.open(arguments[1], "rb"):read("*a"):gmatch("[^%z]+") do
    requests[#requests + 1] = text
  end
end
function request()
  count = count % #requests + 1
  return requests[count]
end
