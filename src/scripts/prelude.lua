-- What scripts find around them: the parts of Lua's library that cannot reach beyond a script, and
-- nothing that a former script has left but the state of `math.random`. Whoever loads this gets
-- their world, which they can name the parts of and never get hold of, and a function that runs one
-- and returns its error like a value.

local host = ...
local pcall, rawget, select, tonumber, type, unpack = pcall, rawget, select, tonumber, type, unpack

local is_sealed = {}

local READ_ONLY = "Attempt to modify a readonly table"

local function refuse() error(READ_ONLY, 2) end

local function sealed(library)
  local proxy = setmetatable({}, { __index = library, __newindex = refuse, __metatable = false })
  is_sealed[proxy] = true
  return proxy
end

-- More elements than there is memory for. A list with gaps can claim them, and no instruction of
-- Lua ends while its library passes by all those places.
local LENGTH_MAX = 2 ^ 22
local TOO_LONG = "ERR this list is too long"

for _, name in ipairs({ "remove", "sort", "foreachi" }) do
  local pass = table[name]
  table[name] = function(list, ...)
    if #list > LENGTH_MAX then error(TOO_LONG, 0) end
    return pass(list, ...)
  end
end

-- Nothing ends a sort that calls no function. It may take the square of its length, and one
-- comparison of strings milliseconds. So only few numbers or short strings are left to it.
local QUICK_SORT_LENGTH_MAX, QUICK_SORT_BYTES_MAX = 512, 64

local function is_quickly_sorted(list)
  if type(list) ~= "table" or #list > QUICK_SORT_LENGTH_MAX then return false end
  -- Whatever else there is fails at its first comparison, which is with a number.
  if type(rawget(list, 1)) == "number" then return true end
  for place = 1, #list do
    local text = rawget(list, place)
    if type(text) ~= "string" or #text > QUICK_SORT_BYTES_MAX then return false end
  end
  return true
end

local sort = table.sort
local function is_less(left, right) return left < right end
function table.sort(list, order)
  if order == nil and not is_quickly_sorted(list) then order = is_less end
  return sort(list, order)
end

local insert = table.insert
function table.insert(list, ...)
  -- Like `rawset`, it adds to a table without asking its metatable.
  if is_sealed[list] then error(READ_ONLY, 2) end
  if select("#", ...) > 1 then
    -- What is beyond 31 bits, or no number, would be taken for a negative one.
    local place = tonumber((...)) or 1
    if not (place < 2 ^ 31 and #list - place <= LENGTH_MAX) then error(TOO_LONG, 0) end
  end
  return insert(list, ...)
end

local function rawset_unless_sealed(list, key, value)
  if is_sealed[list] then error(READ_ONLY, 2) end
  return rawset(list, key, value)
end

-- Lua's own calls the handler where the error arises. For the end of the time that is within the
-- hook, and nothing would end the handler there.
local function handled(handler, has_ended, ...)
  if has_ended then return true, ... end
  return false, (select(2, pcall(handler, ...)))
end
local function xpcall(work, handler) return handled(handler, pcall(work)) end

-- Scripts expect a text of `pcall`, also where a command or the host has failed.
local function caught(has_ended, ...)
  if has_ended then return true, ... end
  local failure = ...
  if type(failure) == "userdata" then return false, host.text_of_error(failure) end
  local text = type(failure) == "table" and rawget(failure, "err")
  return false, type(text) == "string" and text or failure
end
local function pcall_with_text(...) return caught(pcall(...)) end

-- Lua counts the results in 32 bits, and writes beyond its stack if that overflows. It cannot from
-- the first place on. What is no number at all is left to Lua's complaint.
local PLACE_MAX = 2 ^ 30 - 1

local function is_place(place)
  place = tonumber(place) or 1
  return -PLACE_MAX <= place and place <= PLACE_MAX
end

local function unpack_within(list, first, last)
  if first == nil and last == nil then return unpack(list) end
  if first ~= nil and type(list) == "table" then
    -- The length of a list with gaps may be anything.
    if last == nil then last = #list end
    if not (is_place(first) and is_place(last)) then error("too many results to unpack", 2) end
  end
  return unpack(list, first, last)
end

-- Nothing ends these while they search, so the host is asked before. That takes longer than most
-- searches. So each keeps, by pattern, the longest text that was admitted and with what else.
local ADMITTED_MAX, ADMITTED_BYTES_MAX = 256, 256

local function is_short(text) return type(text) == "string" and #text <= ADMITTED_BYTES_MAX end

-- Only at a call can `gsub` be ended, and a table may hand each key on to a hundred others.
local function looking_up(replacements) return function(key) return replacements[key] end end

for _, name in ipairs({ "find", "match", "gmatch", "gfind", "gsub" }) do
  local search, lengths, manners, count = string[name], {}, {}, 0
  local function admit(text, pattern, manner)
    -- For these two it is no anchor, and stands for itself.
    local has_caret = (name == "gmatch" or name == "gfind") and string.sub(pattern, 1, 1) == "^"
    local replacement = manner == true and "" or manner
    local is_plain = manner == true
      or name == "find" and type(pattern) == "string" and not search(pattern, "[$*+?.([%%^-]")
    host.admit_search(text, has_caret and "%" .. pattern or pattern, is_plain, replacement)
    if type(text) ~= "string" or not (is_short(pattern) and is_short(replacement)) then return end
    if count >= ADMITTED_MAX then
      -- A script may be ended between any two instructions: a manner is there only with its length.
      manners = {}
      lengths, count = {}, 0
    end
    count = count + 1
    manners[pattern] = nil
    lengths[pattern] = #text
    manners[pattern] = manner
  end
  string[name] = function(text, pattern, third, fourth)
    -- True for a search of plain text, or else the text that replaces what is found.
    local manner = name == "find" and fourth and true
      or name == "gsub" and type(third) == "string" and third or ""
    if manners[pattern] ~= manner or type(text) ~= "string" or #text > lengths[pattern] then
      admit(text, pattern, manner)
    end
    if name == "gsub" and type(third) == "table" then third = looking_up(third) end
    return search(text, pattern, third, fourth)
  end
end

-- It counts to the end also where there is nothing to repeat.
local repeated = string.rep
function string.rep(text, times) return text == "" and "" or repeated(text, times) end

-- Strings find their methods here, which every script could exchange for all others.
getmetatable("").__metatable = false

-- Carries out a command for the script that runs: returns its reply, and whether that is an error.
local invoke = host.invoke

local function nothing() end

local redis = {
  sha1hex = host.sha1hex,
  log = nothing, LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  set_repl = nothing, REPL_ALL = 3, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_NONE = 0,
}
redis.REDIS_VERSION, redis.REDIS_VERSION_NUM = host.redis_version, 0
for part in string.gmatch(host.redis_version, "%d+") do
  redis.REDIS_VERSION_NUM = 256 * redis.REDIS_VERSION_NUM + part
end
function redis.pcall(...) return (invoke(...)) end
function redis.call(...)
  local outcome, is_error = invoke(...)
  if is_error then error(outcome, 0) end
  return outcome
end
function redis.error_reply(text)
  if string.sub(text, 1, 1) == "-" then text = string.sub(text, 2) end
  -- The first of several words is the code, which clients tell their errors by.
  return { err = string.find(text, " ", 1, true) and text or "ERR " .. text }
end
function redis.status_reply(text) return { ok = text } end
function redis.replicate_commands() return true end

local base = {
  assert = assert, error = error, ipairs = ipairs, next = next, pairs = pairs,
  rawequal = rawequal, rawget = rawget, select = select, setmetatable = setmetatable,
  getmetatable = getmetatable, tonumber = tonumber, tostring = tostring, type = type,
  pcall = pcall_with_text, unpack = unpack_within, xpcall = xpcall, _VERSION = _VERSION,
  math = sealed(math), string = sealed(string), table = sealed(table), cjson = sealed(host.cjson),
  bit = sealed(host.bit), cmsgpack = sealed(host.cmsgpack), struct = sealed(host.struct),
  rawset = rawset_unless_sealed, redis = sealed(redis),
}
base.server = base.redis

local function no_global(_, name)
  error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
end

local function no_new_global(world, name, value)
  -- A script may have set these to nil.
  if name == "KEYS" or name == "ARGV" then return rawset(world, name, value) end
  error("Script attempted to create global variable '" .. tostring(name) .. "'", 2)
end

setmetatable(base, { __index = no_global })

local world = setmetatable({}, { __index = base, __newindex = no_new_global, __metatable = false })

local function run(script, keys, arguments)
  world.KEYS = keys
  world.ARGV = arguments
  local has_ended, value = pcall(script)
  -- They may be large.
  world.KEYS = false
  world.ARGV = false
  return has_ended, value
end

return world, run
