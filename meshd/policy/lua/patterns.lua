-- string.find, match, gmatch and gsub, with a limit for their time.
--
-- Lua's own matcher backtracks in C, where no hook can stop it: ("a"):rep(1000):find(".*.*.*.*b") needs hours. So it
-- gets only searches whose worst case is short. The matcher of this file does the others, and its instructions count.

local check_time, too_slow = ...

local find, match, gmatch, gsub, sub = string.find, string.match, string.gmatch, string.gsub, string.sub
local concat, max, min = table.concat, math.max, math.min
local type, tonumber, unpack, error = type, tonumber, unpack, error

-- Steps of Lua's own matcher. One step needs about 3 ns.
local SHORT, LONG = 1e4, 1e7
local MOST_CACHED = 256

-- Splits a pattern into items. `degree` and `factor` describe the worst case: factor * length ^ degree.
local function parse(pattern)
  local items, at = {degree = 0, factor = #pattern + 1, widest = 0}, 1
  local open, captures = {}, 0
  while at <= #pattern do
    local first, second = sub(pattern, at, at), sub(pattern, at + 1, at + 1)
    local item, last = {}, at
    if first == "(" then
      captures = captures + 1
      item.open, item.position = captures, second == ")"
      if item.position then last = at + 1 else open[#open + 1] = captures end
    elseif first == ")" then
      item.close, open[max(#open, 1)] = open[#open] or error("invalid pattern capture", 0), nil
    elseif first == "$" and at == #pattern then
      item.once = "^$"
    elseif first == "%" and second == "b" then
      last, items.degree = at + 3, items.degree + 1
      item.once = "^" .. sub(pattern, at, last)
    elseif first == "%" and find(second, "%d") then
      last, items.degree, item.again = at + 1, items.degree + 1, tonumber(second)
    else
      local frontier = first == "%" and second == "f"
      last = frontier and at + 2 or at
      if sub(pattern, last, last) == "[" then
        last = last + (sub(pattern, last + 1, last + 1) == "^" and 2 or 1)
        repeat
          if last > #pattern then error("malformed pattern (missing ']')", 0) end
          last = last + (sub(pattern, last, last) == "%" and 2 or 1)
        until sub(pattern, last, last) == "]"
      elseif first == "%" then
        last = at + 1
      end
      local class = last == at and first ~= "." and gsub(first, "%p", "%%%0") or sub(pattern, at, last)
      item.once, items.widest = "^" .. class, max(items.widest, #class)
      item.times = not frontier and match(pattern, "^[*+?-]", last + 1)
      if item.times then
        last, item.run = last + 1, "^" .. class .. (item.times == "?" and "?" or "*")
        if item.times == "?" then items.factor = items.factor * 2 else items.degree = items.degree + 1 end
      end
      -- A match can begin only at a character of the first class.
      if #items == #open and #open == captures and not frontier and (item.times or "+") == "+" then items.first = class end
    end
    items[#items + 1], at = item, last + 1
  end
  if #open > 0 then error("unfinished capture", 0) end
  items.captures = captures
  return items
end

local cache, cached = {}, 0

local function parsed(pattern)
  local items = cache[pattern]
  if not items then
    if cached >= MOST_CACHED then cache, cached = {}, 0 end
    items = parse(pattern)
    cache[pattern], cached = items, cached + 1
  end
  return items
end

-- The position after a match of the items from `index` on, or nil.
local function match_here(text, at, items, index, starts, ends)
  local item = items[index]
  if not item then return at end
  if item.open then
    starts[item.open], ends[item.open] = at, nil
  elseif item.close then
    ends[item.close] = at - 1
  elseif item.again then
    local earlier = sub(text, starts[item.again], ends[item.again] or error("invalid capture index", 0))
    if sub(text, at, at + #earlier - 1) ~= earlier then return nil end
    at = at + #earlier
  elseif item.times then
    local from, to, step = select(2, find(text, item.run, at)) + 1, item.times == "+" and at + 1 or at, -1
    if item.times == "-" then from, to, step = to, from, 1 end
    if from - to > SHORT or to - from > SHORT then check_time() end
    for after = from, to, step do
      local found = match_here(text, after, items, index + 1, starts, ends)
      if found then return found end
    end
    return nil
  else
    local _, last = find(text, item.once, at)
    if not last then return nil end
    at = last + 1
  end
  return match_here(text, at, items, index + 1, starts, ends)
end

-- The first and last position of the next match, and its captures.
local function search(text, items, from, anchored)
  local starts, ends = {}, {}
  while from <= #text + 1 do
    if items.first and not anchored then
      from = find(text, items.first .. "()", from)
      if not from then return nil end
    end
    local after = match_here(text, from, items, 1, starts, ends)
    if after then
      local captures = {}
      for at = 1, items.captures do captures[at] = ends[at] and sub(text, starts[at], ends[at]) or starts[at] end
      return from, after - 1, captures
    end
    if anchored then return nil end
    from = from + 1
  end
end

local function as_text(value)
  if type(value) == "string" then return value end
  if type(value) == "number" then return value .. "" end
  error("bad argument (string expected, got " .. type(value) .. ")", 4)
end

-- The text; the items, unless Lua's own matcher may search; whether the pattern is anchored; and the worst case.
local function plan(text, pattern, has_anchors)
  text, pattern = as_text(text), as_text(pattern)
  local anchored = has_anchors and sub(pattern, 1, 1) == "^"
  local items = parsed(anchored and sub(pattern, 2) or pattern)
  local steps = items.factor * (#text + 1) ^ (items.degree + (anchored and 0 or 1))
  if steps > SHORT then check_time() end
  -- The matcher of this file lets Lua compare a run of characters with one class.
  if items.widest * #text > 10 * LONG then too_slow() end
  return text, steps > LONG and items, anchored, steps
end

local function first_position(text, from)
  from = math.modf(tonumber(from or 1))
  return min(max(from < 0 and #text + from + 1 or from, 1), #text + 1)
end

local function captured(text, first, last, captures)
  if #captures == 0 then return sub(text, first, last) end
  return unpack(captures)
end

local function find_plain(text, wanted, from)
  if #text * #wanted > SHORT then check_time() end
  if #wanted <= 32 then return find(text, wanted, from, true) end
  local start, at = sub(wanted, 1, 32), first_position(text, from) - 1
  repeat at = find(text, start, at + 1, true) until not at or sub(text, at, at + #wanted - 1) == wanted
  if not at then return nil end
  return at, at + #wanted - 1
end

local patterns = {}

function patterns.find(subject, pattern, from, plain)
  if plain or not find(as_text(pattern), "[%^$*+?.([%%-]") then
    return find_plain(as_text(subject), as_text(pattern), from)
  end
  local text, items, anchored = plan(subject, pattern, true)
  if not items then return find(text, pattern, from) end
  local first, last, captures = search(text, items, first_position(text, from), anchored)
  if not first then return nil end
  return first, last, unpack(captures)
end

function patterns.match(subject, pattern, from)
  local text, items, anchored = plan(subject, pattern, true)
  if not items then return match(text, pattern, from) end
  local first, last, captures = search(text, items, first_position(text, from), anchored)
  if not first then return nil end
  return captured(text, first, last, captures)
end

function patterns.gmatch(subject, pattern)
  local text, items, _, steps = plan(subject, pattern, false)
  local from, own = 1, gmatch(text, pattern)
  if steps <= SHORT then return own end
  return function()
    if not items then
      check_time()
      return own()
    end
    local first, last, captures = search(text, items, from, false)
    if not first then return end
    from = max(last, first) + 1
    return captured(text, first, last, captures)
  end
end

local function replacement(with, whole, captures)
  local first = captures[1] or whole
  if type(with) == "table" then return with[first] end
  if type(with) == "function" then return with(first, unpack(captures, 2)) end
  return (gsub(as_text(with), "%%(.)", function(mark)
    local number = tonumber(mark)
    if not number then return mark end
    return number == 0 and whole or number == 1 and first or captures[number] or error("invalid capture index", 0)
  end))
end

function patterns.gsub(subject, pattern, with, most)
  local text, items, anchored = plan(subject, pattern, true)
  if type(with) == "function" then
    -- It may be a function in C, in which no hook runs.
    local inner = with
    with = function(...) return (inner(...)) end
  elseif type(with) == "table" then
    local inner = with
    with = function(key) return inner[key] end
  elseif not items and #as_text(with) * #text > LONG then
    items = parsed(anchored and sub(pattern, 2) or as_text(pattern))
  end
  if not items then return gsub(text, pattern, with, most) end
  local pieces, count, copied, from = {}, 0, 0, 1
  while count < (tonumber(most) or math.huge) do
    local first, last, captures = search(text, items, from, anchored)
    if not first then break end
    local whole = sub(text, first, last)
    pieces[#pieces + 1] = sub(text, copied + 1, first - 1)
    pieces[#pieces + 1] = as_text(replacement(with, whole, captures) or whole)
    count, copied, from = count + 1, last, max(last, first) + 1
    if anchored then break end
  end
  return concat(pieces) .. sub(text, copied + 1), count
end

return patterns
