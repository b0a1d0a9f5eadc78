"""Scripts of the kinds that libraries for locks, limits and sessions send, for `run --scripts`.

One line of Lua shows what a call costs, and nothing of what its arithmetic, its numbers in words,
its patterns and its JSON do.
"""

import json

NUMBER = "__rand_int__"
SESSION = json.dumps({
    "user": 41_872, "name": "a name of the usual length", "visits": 17, "seen": 1_798_761_600.25,
    "roles": ["reader", "writer", "billing"], "token": "0123456789abcdef" * 4,
    "cart": [{"article": f"article-{n}", "count": n, "price": 4.75 * n} for n in range(1, 6)]})

# The name, the text, and the number of keys with the keys and the arguments.
SCRIPTS = [
    ("counter", """
        local count = redis.call('INCR', KEYS[1])
        if count == 1 then redis.call('EXPIRE', KEYS[1], ARGV[1]) end
        return count""", ["1", f"counter:{NUMBER}", "60"]),
    ("lock", """
        if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end
        return redis.call('SET', KEYS[1], ARGV[1], 'NX', 'PX', ARGV[2]) and 2 or 0""",
     ["1", f"lock:{NUMBER}", "0123456789abcdef" * 2, "30000"]),
    ("token bucket", """
        local rate, size, cost = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3])
        local time = redis.call('TIME')
        local now = tonumber(time[1]) + tonumber(time[2]) / 1e6
        local state = redis.call('HMGET', KEYS[1], 'tokens', 'filled')
        local idle = math.max(0, now - (tonumber(state[2]) or now))
        local tokens = math.min(size, (tonumber(state[1]) or size) + idle * rate)
        local is_allowed = tokens >= cost
        if is_allowed then tokens = tokens - cost end
        redis.call('HSET', KEYS[1], 'tokens', tokens, 'filled', now)
        redis.call('EXPIRE', KEYS[1], math.ceil(2 * size / rate))
        return {is_allowed and 1 or 0, math.floor(tokens), tostring((size - tokens) / rate)}""",
     ["1", f"bucket:{NUMBER}", "50", "500", "1"]),
    ("sliding window", """
        local time = redis.call('TIME')
        local now = time[1] * 1000 + math.floor(time[2] / 1000)
        redis.call('ZREMRANGEBYSCORE', KEYS[1], 0, now - ARGV[1])
        local count = redis.call('ZCARD', KEYS[1])
        if count >= tonumber(ARGV[2]) then return 0 end
        redis.call('ZADD', KEYS[1], now, time[1] .. time[2])
        redis.call('PEXPIRE', KEYS[1], ARGV[1])
        return ARGV[2] - count""", ["1", f"window:{NUMBER}", "500", "50"]),
    ("session in JSON", """
        local session = cjson.decode(redis.call('GET', KEYS[1]) or ARGV[1])
        session.visits = session.visits + 1
        redis.call('SET', KEYS[1], cjson.encode(session), 'EX', 900)
        return session.visits""", ["1", f"session:{NUMBER}", SESSION]),
    ("fields by pattern", """
        local fields = {}
        for pair in string.gmatch(ARGV[1], '[^;]+') do
          local name, value = string.match(pair, '^%s*(%w+)=(.*)$')
          table.insert(fields, name)
          table.insert(fields, value)
        end
        return redis.call('HSET', KEYS[1], unpack(fields))""",
     ["1", f"fields:{NUMBER}", "; ".join(f"name{n}=value-{n}" for n in range(8))]),
    ("median of a list", """
        redis.call('LPUSH', KEYS[1], ARGV[1])
        redis.call('LTRIM', KEYS[1], 0, 49)
        local samples = {}
        for _, sample in ipairs(redis.call('LRANGE', KEYS[1], 0, -1)) do
          table.insert(samples, tonumber(sample))
        end
        table.sort(samples)
        return samples[math.ceil(#samples / 2)]""", ["1", f"samples:{NUMBER}", NUMBER]),
    ("arithmetic", """
        local hash = 0
        for place = 1, #ARGV[1] do hash = (hash * 31 + string.byte(ARGV[1], place)) % 1000003 end
        return redis.call('GETBIT', KEYS[1], hash % 4096)""", ["1", f"bits:{NUMBER}", "x" * 100]),
]
