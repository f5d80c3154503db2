-- Reduces Luau's globals to those of Lua 5.1 that are safe, and adds Redis' libraries. Returns the function that calls a
-- script.

local native = ...
local raw_pcall, raw_unpack, freeze, sort = pcall, unpack, table.freeze, table.sort

-- Maximum product of the lengths of a text and a pattern. The watchdog can't interrupt every part of a search.
local SEARCH_STEPS_MAX = 2 ^ 30
-- Maximum number of results of `unpack`, as in Lua 5.1. Some libraries probe it, and size their batches by it.
local UNPACK_MAX = 7999

local function keep(library, names)
  local is_kept = {}
  for name in string.gmatch(names, "%S+") do
    is_kept[name] = true
  end
  for name in pairs(library) do
    if not is_kept[name] then
      library[name] = nil
    end
  end
end

keep(_G, [[_G _VERSION assert error gcinfo getmetatable ipairs math next os pairs rawequal rawget rawset select
  setmetatable string table tonumber tostring type unpack]])
keep(string, "byte char find format gmatch gsub len lower match rep reverse sub upper")
keep(table, "concat foreach foreachi getn insert maxn remove")
keep(os, "clock")
_G.math.mod = math.fmod
-- Luau's own message wouldn't name the function, and many scripts try `os.time`.
setmetatable(os, freeze({
  __index = function(_, name)
    error("attempt to call field '" .. tostring(name) .. "': scripts have only os.clock", 2)
  end,
}))

for _, name in ipairs({ "find", "gmatch", "gsub", "match" }) do
  local search = string[name]
  _G.string[name] = function(text, pattern, ...)
    if string.len(text) * string.len(pattern) > SEARCH_STEPS_MAX then
      error("the pattern is too long for a text of this size", 2)
    end
    return search(text, pattern, ...)
  end
end

_G.string.gfind = string.gmatch

-- In a replacement, Lua 5.1 lets a percent sign escape any character.
local limited_gsub = string.gsub
function _G.string.gsub(text, pattern, replacement, ...)
  if type(replacement) == "string" then
    replacement = limited_gsub(replacement, "%%(.)", function(character)
      return not string.find(character, "[%d%%]") and character
    end)
  end
  return limited_gsub(text, pattern, replacement, ...)
end

-- Luau's generator takes 32 bits, and gives all larger seeds the same numbers.
local seed_generator = math.randomseed
function _G.math.randomseed(seed)
  seed_generator(seed % 2 ^ 31)
end

-- As in Lua 5.1, 14 digits hide the rounding error of `0.57 * 100`. Whole numbers keep all theirs, because they may be ids.
local exact_text = tostring
function _G.tostring(value)
  if type(value) == "number" and value % 1 > 0 then
    return string.format("%.14g", value)
  end
  return exact_text(value)
end

_G.loadstring = native.loadstring

function _G.load(next_piece)
  local pieces = {}
  for piece in next_piece do
    if piece == "" then
      break
    end
    table.insert(pieces, piece)
  end
  return native.loadstring(table.concat(pieces))
end

-- The watchdog can interrupt only a comparison that is written in Lua.
local function is_less(a, b)
  return a < b
end

function _G.table.sort(list, compare)
  sort(list, compare and function(a, b)
    return compare(a, b)
  end or is_less)
end

function _G.unpack(list, first, last)
  if (last or #list) - (first or 1) >= UNPACK_MAX then
    error("too many results to unpack", 2)
  end
  return raw_unpack(list, first, last)
end

local function error_text(value)
  return type(value) == "table" and type(rawget(value, "err")) == "string" and value.err
end

local function finish(handler, succeeded, ...)
  if succeeded then
    return true, ...
  end
  return false, (handler(native.inspect((...))))
end

local function unwrap(value)
  return error_text(value) or value
end

function _G.pcall(...)
  return finish(unwrap, raw_pcall(...))
end

function _G.xpcall(work, handler, ...)
  return finish(handler, raw_pcall(work, ...))
end

local redis = {
  pcall = native.execute,
  setresp = native.setresp,
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  REPL_NONE = 0, REPL_AOF = 1, REPL_REPLICA = 2, REPL_SLAVE = 2, REPL_ALL = 3,
  REDIS_VERSION = native.version,
  REDIS_VERSION_NUM = 0,
}
for part in string.gmatch(native.version, "%d+") do
  redis.REDIS_VERSION_NUM = redis.REDIS_VERSION_NUM * 256 + tonumber(part)
end

function redis.call(...)
  local reply = native.execute(...)
  if error_text(reply) then
    error(reply)
  end
  return reply
end

function redis.error_reply(text)
  text = string.gsub(text, "^%-", "")
  return { err = string.find(text, " ", 1, true) and text or "ERR " .. text }
end

function redis.status_reply(text)
  return { ok = text }
end

function redis.sha1hex(...)
  assert(select("#", ...) == 1, "wrong number of arguments")
  return native.sha1hex(...)
end

-- A script may run several times, and the gateway's log belongs to its operator.
function redis.log() end

function redis.replicate_commands()
  return true
end

function redis.set_repl(flags)
  assert(flags == redis.REPL_ALL, "Invalid replication flags: Synod replicates every write")
end

_G.redis, _G.server = redis, redis
_G.bit, _G.cjson, _G.cmsgpack, _G.struct = native.bit, native.cjson, native.cmsgpack, native.struct

setmetatable(_G, {
  __index = function(_, name)
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
  end,
})
for _, library in ipairs({ string, table, math, os, redis, native.bit, native.cjson, native.cmsgpack, native.struct }) do
  freeze(library)
end
freeze(getmetatable(""))
freeze(getmetatable(_G))
freeze(_G)

return function(script, hash, seed)
  math.randomseed(seed)
  local succeeded, result = raw_pcall(script)
  if succeeded then
    return result
  end
  result = native.inspect(result)
  if type(result) == "table" and not error_text(result) then
    result = "unknown error"
  end
  -- Redis begins this message with a capital.
  local text = error_text(result) or "ERR " .. string.gsub(tostring(result), "attempt to modify", "Attempt to modify")
  return { err = text .. " script: " .. hash }
end
