"""Random commands for Coracle and for redis-server, whose answers must be the same.

Commands are drawn from a seed, with likely and unlikely arguments, and sent to both in pipelines of
different lengths. Errors are compared by their first word, which is what clients tell them apart
by. Some commands are sent in transactions, and some by scripts.

Left out is where the two differ:
- DBSIZE, in which redis-server counts keys that have expired and that nobody has asked for since;
- an option given twice, of which redis-server takes the last;
- GETEX, LINDEX, BITCOUNT and BITPOS of an absent key with an impossible number, at which
  redis-server does not look;
- numbers from scripts that Lua cannot count to, of which each machine makes something else;
- the order of the members of sets and of the fields of hashes, which redis-server gives up when
  they are many or long;
- floating-point numbers with more digits than 64 bits have room for;
- what is left to chance.
"""

import random
import socket
import time

KEYS = [b"a", b"b", b"c", b"{tag}1", b"{tag}2", b"", b"\x00\xff", b"k" * 300]
# A number with decimals, of which there are never too many.
FLOAT_KEY = b"{tag}float"
INTEGERS = [b"0", b"1", b"-1", b"5", b"100", b"9223372036854775807", b"-9223372036854775808",
            b"9223372036854775808", b"1.5", b"abc", b"", b" 1", b"+1", b"01", b"-0", b"1e3"]
# Milliseconds by which times may differ that run.
TOLERANCE_MS = 1_000


class Connection:
    """A connection that speaks RESP and hides nothing of it."""

    def __init__(self, family, address):
        self.socket = socket.socket(family)
        self.socket.settimeout(30)
        self.socket.connect(address)
        self.stream = self.socket.makefile("rb")

    def send(self, commands):
        def encode(command):
            parts = b"".join(b"$%d\r\n%s\r\n" % (len(part), part) for part in command)
            return b"*%d\r\n%s" % (len(command), parts)
        self.socket.sendall(b"".join(map(encode, commands)))

    def answer(self):
        """The next answer: its type and what it says."""
        line = self.stream.readline()
        kind, rest = line[:1], line[1:-2]
        if kind == b"$":
            return kind, None if rest == b"-1" else self.stream.read(int(rest) + 2)[:-2]
        if kind == b"*":
            return kind, None if rest == b"-1" else [self.answer() for _ in range(int(rest))]
        if kind == b"~":
            return kind, [self.answer() for _ in range(int(rest))]
        if kind == b"%":
            return kind, [self.answer() for _ in range(2 * int(rest))]
        assert kind and kind in b"+-:_,", line
        return kind, rest

    def ask(self, *command):
        self.send([command])
        return self.answer()

    def close(self):
        self.stream.close()
        self.socket.close()


# Keys of collections, by type. Now and then a command meets one of another type.
COLLECTIONS = {b"hash": [b"h1", b"h2"], b"list": [b"l1", b"l2"], b"set": [b"s1", b"s2"],
               b"zset": [b"z1", b"z2"], b"stream": [b"x1", b"x2"]}
SCORES = [b"0", b"1", b"-1.5", b"2", b"3", b"0.1", b"inf", b"-inf", b"+5", b"1e20", b"nan", b"x"]


# What these answer depends on whether their keys exist, before their arguments are looked at.
UNCUT = (b"SCAN", b"RANK", b"BITCOUNT", b"BITPOS", b"BITOP", b"STORE", b"XACK", b"XDEL",
         b"XPENDING")


class Commands:
    """Draws commands."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.now = int(time.time())
        # Whether all keys are to be of one slot.
        self.is_narrow = False
        # Whether they are for a transaction.
        self.is_queued = False
        # What ids of entries begin with, which only grow.
        self.tick = 0
        # Whether collections get thousands of elements.
        self.are_long = seed % 3 == 0

    def pick(self, *choices):
        return self.random.choice(choices)

    def key(self):
        if self.is_narrow:
            return self.random.choice(KEYS[3:5])
        return self.random.choice(KEYS if self.random.random() < 0.05 else KEYS[:5])

    def keys(self):
        return [self.key() for _ in range(self.random.randint(1, 4))]

    def integer(self):
        return self.random.choice(INTEGERS if self.random.random() < 0.4 else INTEGERS[:5])

    def value(self):
        length = self.pick(0, 1, 20, 44, 45, 1000)
        return self.pick(self.integer(), b"x" * length, self.random.randbytes(length))

    def span(self):
        """Never passes while commands run. Hardly any is drawn twice: which of two deadlines is the
        later one should not depend on the pace of the servers."""
        if self.random.random() < 0.2:
            return self.pick(b"0", b"-1", *INTEGERS[5:])
        return b"%d" % self.random.randrange(100_000, 1_000_000_000)

    def point(self):
        return b"%d" % (self.now + self.pick(1_000, 5_000))

    def expiry(self):
        return self.pick([b"EX", b"1000"], [b"px", b"1000000"],
                         [b"EXAT", self.point()], [b"PXAT", self.point() + b"000"])

    def set_options(self):
        life = self.pick([], [], self.expiry(), [b"KEEPTTL"], [b"EX", self.span()], [b"EX"])
        options = [self.pick([], [], [b"NX"], [b"XX"], [b"what"]), self.pick([], [b"GET"]), life]
        self.random.shuffle(options)
        return sum(options, [])

    def bit_place(self):
        return self.pick(b"0", b"1", b"7", b"8", b"100", b"4294967296", b"-1", b"x")

    def bit_range(self):
        ends = [self.pick(b"0", b"1", b"5", b"40", b"-1", b"-3") for _ in range(2)]
        return self.pick([], ends, [*ends, self.pick(b"BIT", b"byte")])

    def moving(self, keys):
        """Their keys have to be of one slot."""
        return self.pick(
            [self.pick(b"RENAME", b"RENAMENX"), *keys],
            [b"COPY", *keys, *self.pick([], [b"REPLACE"], [b"DB", b"0"], [b"what"])],
            [b"MSETNX", keys[0], self.value(), keys[1], self.value()],
        )

    def conditions(self):
        return self.random.sample([b"NX", b"xx", b"GT", b"LT"], self.pick(0, 0, 1, 1, 2, 3))

    def next(self):
        pairs = [part for key in self.keys() for part in (key, self.value())]
        name, *arguments = self.pick(
            [b"SET", self.key(), self.value(), *self.set_options()],
            [b"SET", self.key(), self.value(), *self.set_options()],
            [b"SETNX", self.key(), self.value()],
            [self.pick(b"SETEX", b"PSETEX"), self.key(), self.span(), self.value()],
            [b"GETEX", self.key(), *self.pick([], [b"PERSIST"], self.expiry())],
            [self.pick(b"GETSET", b"APPEND"), self.key(), self.value()],
            [self.pick(b"INCRBY", b"DECRBY"), self.key(), self.integer()],
            [self.pick(b"INCR", b"DECR", b"GET", b"GETDEL", b"STRLEN", b"TYPE"), self.key()],
            [self.pick(b"TTL", b"PTTL", b"EXPIRETIME", b"PEXPIRETIME", b"PERSIST"), self.key()],
            [self.pick(b"MGET", b"EXISTS", b"TOUCH", b"DEL", b"UNLINK"), *self.keys()],
            [b"MSET", *pairs],
            [self.pick(b"GETRANGE", b"SUBSTR"), self.key(), self.integer(), self.integer()],
            [b"SETRANGE", self.key(), self.pick(b"0", b"1", b"30", b"-1", b"x"), self.value()],
            [b"INCRBYFLOAT", FLOAT_KEY, self.pick(b"0.5", b"-3", b"2.25", b"x", b"inf")],
            [b"SETBIT", self.key(), self.bit_place(), self.pick(b"0", b"1", b"1", b"2")],
            [b"GETBIT", self.key(), self.bit_place()],
            [b"BITCOUNT", self.key(), *self.bit_range()],
            [b"BITPOS", self.key(), self.pick(b"0", b"1", b"2"), *self.bit_range()],
            [b"EXPIRE", self.key(), self.span(), *self.conditions()],
            [b"PEXPIRE", self.key(), self.span(), *self.conditions()],
            [b"EXPIREAT", self.key(), self.pick(self.point(), self.span()), *self.conditions()],
            [b"PEXPIREAT", self.key(), self.point() + b"000", *self.conditions()],
            [self.pick(b"PING", b"ECHO", b"NOSUCH"), *self.pick([], [self.value()])],
        )
        # Within a transaction these have to have keys of one slot.
        if self.random.random() < 0.1 and (self.is_narrow or not self.is_queued):
            name, *arguments = self.pick(self.sketch, self.bit_field, self.sorting, self.place)()
        elif self.random.random() < 0.5:
            name, *arguments = self.about_collections()
        if self.random.random() < 0.03 and not name.endswith(UNCUT):
            # The word could be a key, of another slot than the others.
            has_tag = self.is_narrow or arguments[:1] and arguments[0].startswith(b"{")
            longer = arguments if has_tag else [*arguments, b"what"]
            arguments = self.pick(arguments[:-1], longer)
        return [self.pick(name, name.lower()), *arguments]


    def sketch(self):
        """Their strings are not redis-server's."""
        keys = [self.pick(b"{p}1", b"{p}2", b"{p}3") for _ in range(self.pick(1, 1, 2, 3))]
        if self.is_narrow:
            return [b"TYPE", self.key()]
        names = [b"%d" % self.random.randrange(1 << self.pick(3, 10, 16)) for _ in
                 range(self.pick(0, 1, 5, 100))]
        return self.pick([b"PFADD", keys[0], *names], [b"PFADD", keys[0], *names],
                         [b"PFCOUNT", *keys], [b"PFMERGE", *keys])

    def bit_field(self):
        def field():
            kind = self.pick(b"u", b"i") + self.pick(b"1", b"4", b"8", b"13", b"32", b"63", b"64")
            places = (b"0", b"3", b"100", b"#2", b"#0")
            return [self.pick(*[kind] * 30, b"x8", b"u0"), self.pick(*places)]
        def number():
            # For redis-server the lowest there is lies above all others, if it does not fit.
            return self.pick(*[number for number in INTEGERS if b"-92" not in number])
        steps = []
        for _ in range(self.random.randint(1, 4)):
            steps += self.pick([b"GET", *field()], [b"SET", *field(), number()],
                               [b"incrby", *field(), number()], [b"GET", *field()],
                               [b"OVERFLOW", self.pick(b"WRAP", b"sat", b"FAIL")])
        return [self.pick(b"BITFIELD", b"BITFIELD", b"BITFIELD_RO"), self.key(), *steps]

    def sorting(self):
        kind = self.pick(b"list", b"set", b"zset")
        key = self.key() if self.is_narrow else self.random.choice(COLLECTIONS[kind])
        options = [self.pick([], [b"ALPHA"]), self.pick([], [b"DESC"], [b"asc"]),
                   self.pick([], [b"LIMIT", self.index(), self.index()]),
                   self.pick([], [], [], [b"GET", b"#"], [b"what"])]
        self.random.shuffle(options)
        return [self.pick(b"SORT", b"SORT_RO"), key, *sum(options, [])]

    def place(self):
        key = self.key() if self.is_narrow else self.pick(b"{g}1", b"{g}2")
        def degrees(limit):
            return b"%.6f" % self.random.uniform(-limit, limit)
        def spot():
            if self.random.random() < 0.5:
                return [b"%.6f" % self.random.uniform(low, low + 1) for low in (13, 52)]
            return self.pick(*[[degrees(180), degrees(85)]] * 20, [b"x", b"1"], [b"200", b"1"])
        names = [b"%d" % self.random.randrange(200) for _ in range(3)]
        unit = self.pick(b"m", b"km", b"KM", b"ft", b"mi")
        size = self.pick(b"0", b"10", b"50.5", b"500", b"3000", b"100000")
        told = self.random.sample([b"WITHDIST", b"withcoord", b"WITHHASH"], self.pick(0, 0, 1, 3))
        told += [self.pick(b"ASC", b"DESC"), *self.pick([], [], [b"COUNT", b"3"])]
        center = self.pick([b"FROMMEMBER", names[0]], [b"FROMLONLAT", *spot()])
        area = self.pick([b"BYRADIUS", size, unit], [b"BYBOX", size, b"300", unit])
        add = [b"GEOADD", key, *self.pick([], [], [b"NX"], [b"XX"], [b"CH"]),
               *sum(([*spot(), name] for name in names), [])]
        return self.pick(
            add, add, add,
            [self.pick(b"GEOPOS", b"GEOHASH"), key, *names],
            [b"GEODIST", key, *names[:2], *self.pick([], [unit])],
            [b"GEOSEARCH", key, *center, *area, *told],
            [b"GEOSEARCH", key, *area, *center, *told],
            [self.pick(b"GEORADIUS", b"GEORADIUS_RO"), key, *spot(), size, unit, *told],
            [b"GEORADIUSBYMEMBER", key, names[0], size, unit, *told],
            [b"ZCARD", key],
            *([] if self.is_narrow else [
                [b"GEOSEARCHSTORE", b"{g}3", key, *center, *area],
                [b"ZRANGE", b"{g}3", b"0", b"-1", b"WITHSCORES"]]),
        )

    def about_collections(self):
        # Scripts cannot look into streams.
        kinds = [kind for kind in COLLECTIONS if kind != b"stream" or not self.is_narrow]
        kind = self.pick(*kinds)
        keys = COLLECTIONS[self.pick(*COLLECTIONS) if self.random.random() < 0.03 else kind]
        key = self.key() if self.is_narrow else self.random.choice(keys)
        return [*getattr(self, kind.decode())(key)]

    def name(self):
        if self.are_long and self.random.random() < 0.9:
            return b"%d" % self.random.randrange(3_000)
        return self.pick(b"a", b"b", b"c", b"d", b"", b"x" * 130, self.integer())

    def names(self):
        counts = (1, 20, 200, 900) if self.are_long else (1, 1, 2, 5, 20)
        count = self.pick(*counts) if self.random.random() < 0.3 else 1
        return [self.name() for _ in range(count)]

    def index(self):
        if self.are_long and self.random.random() < 0.5:
            return b"%d" % self.random.randint(-2_000, 2_000)
        return self.pick(*[b"%d" % self.random.randint(-6, 6)] * 20, b"9223372036854775807")

    def hash(self, key):
        pairs = [part for name in self.names() for part in (name, self.value())]
        return self.pick(
            [self.pick(b"HSET", b"HMSET"), key, *pairs],
            [b"HSETNX", key, self.name(), self.value()],
            [self.pick(b"HGET", b"HEXISTS", b"HSTRLEN"), key, self.name()],
            [self.pick(b"HMGET", b"HDEL"), key, *self.names()],
            [self.pick(b"HGETALL", b"HKEYS", b"HVALS", b"HLEN", b"TYPE"), key],
            [b"HINCRBY", key, self.name(), self.integer()],
            [b"HINCRBYFLOAT", key, b"float", self.pick(b"0.5", b"-3", b"2.25", b"x")],
            self.scan(b"HSCAN", key, *self.pick([], [b"MATCH", b"[a-c]"])),
        )

    def scan(self, name, key, *options):
        """Of long collections each answers with others, until there are no more."""
        if self.are_long:
            return [b"TYPE", key]
        return [name, key, b"0", b"COUNT", b"1000", *options]

    def list(self, key):
        push = self.pick(b"LPUSH", b"RPUSH", b"LPUSHX", b"RPUSHX")
        return self.pick(
            [push, key, *self.names()],
            [push, key, *self.names()],
            [self.pick(b"LPOP", b"RPOP"), key, *self.pick([], [self.index()])],
            [self.pick(b"LRANGE", b"LRANGE", b"LTRIM"), key, self.index(), self.index()],
            [b"LINDEX", key, self.index()],
            [b"LSET", key, self.index(), self.name()],
            [b"LINSERT", key, self.pick(b"BEFORE", b"after", b"x"), self.name(), self.name()],
            [b"LREM", key, self.index(), self.name()],
            [b"LPOS", key, self.name(), *self.pick([], [b"RANK", self.index()]),
             *self.pick([], [b"COUNT", b"%d" % self.random.randint(-1, 3)]),
             *self.pick([], [b"MAXLEN", b"3"])],
            [self.pick(b"LLEN", b"TYPE", b"GET", b"STRLEN", b"INCR"), key],
        )

    def set(self, key):
        return self.pick(
            [b"SADD", key, *self.names()],
            [self.pick(b"SREM", b"SMISMEMBER"), key, *self.names()],
            [b"SISMEMBER", key, self.name()],
            [self.pick(b"SMEMBERS", b"SCARD", b"TYPE", b"GETDEL"), key],
            self.scan(b"SSCAN", key, *self.pick([], [b"MATCH", b"[^a]*"])),
            [self.pick(b"GETSET", b"APPEND"), key, b"x"],
            *([] if self.is_queued and not self.is_narrow else self.about_several()),
        )

    def about_several(self):
        """Their keys have to be of one slot."""
        names = [b"{s}1", b"{s}2", b"{s}3", b"{s}5"]
        sets = [self.random.choice(names) for _ in range(self.random.randint(1, 3))]
        lists = [self.pick(b"{l}1", b"{l}2") for _ in range(2)]
        if self.is_narrow:
            sets, lists = [self.key() for _ in sets], [self.key() for _ in lists]
        ends = [self.pick(b"LEFT", b"right") for _ in range(2)]
        name = self.pick(b"SUNION", b"SINTER", b"SDIFF")
        return [
            [name, *sets],
            [name + b"STORE", sets[-1] if self.is_narrow else b"{s}4", *sets],
            [b"SADD", sets[0], *self.names()],
            [b"SMOVE", sets[0], sets[-1], self.name()],
            [b"RPUSH", lists[0], *self.names()],
            self.pick([b"RPOPLPUSH", *lists], [b"LMOVE", *lists, *ends]),
            [b"LRANGE", lists[0], b"0", b"-1"],
            self.taking(lists),
            self.combining(sets),
            [b"BITOP", self.pick(b"AND", b"or", b"XOR", b"NOT", b"x"), *self.pick(sets, lists)],
            self.moving(self.pick(lists, [sets[0], sets[-1]])),
        ]

    def combining(self, sets):
        """Sorted sets, and sets, which count as such."""
        key = self.key() if self.is_narrow else self.pick(b"{s}5", b"{s}6")
        count = b"%d" % self.pick(*[len(sets)] * 9, 0)
        weights = [b"WEIGHTS", *[self.pick(b"2", b"-1", b"0.5", b"0", b"inf") for _ in sets]]
        options = self.pick([], [], weights)
        aggregate = [b"AGGREGATE", self.pick(b"SUM", b"min", b"MAX", b"x")]
        options = options + self.pick([], [], aggregate)
        name = self.pick(b"ZUNION", b"ZINTER", b"ZDIFF")
        options = [] if name == b"ZDIFF" and self.random.random() < 0.9 else options
        scores, limit = self.pick([], [b"WITHSCORES"]), self.pick([], [b"LIMIT", self.index()])
        ends = [[b"0", b"-1"], [self.bound(), self.bound(), b"BYSCORE"]]
        return self.pick(
            [name, count, *sets, *options, *scores],
            [name + b"STORE", key, count, *sets, *options],
            [self.pick(b"SINTERCARD", b"ZINTERCARD"), count, *sets, *limit],
            [b"ZADD", key, self.score(), self.name()],
            [b"ZRANGESTORE", sets[0], key, *self.pick(*ends), *self.pick([], [b"REV"])],
            [b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"],
        )

    def taking(self, keys):
        """Takes from the first of some keys, and hardly waits."""
        end, patience = self.pick(b"LEFT", b"right", b"what"), self.pick(b"0.01", b"-1", b"x")
        count = self.pick([], [b"COUNT", b"%d" % self.random.randint(0, 3)])
        return self.pick(
            [self.pick(b"BLPOP", b"BRPOP", b"BZPOPMIN", b"BZPOPMAX"), *keys, patience],
            [b"LMPOP", b"2", *keys, end, *count],
            [b"BLMPOP", patience, b"2", *keys, end, *count],
            [b"ZMPOP", b"2", *keys, self.pick(b"MIN", b"max"), *count],
            [b"BRPOPLPUSH", *keys, patience],
        )

    def score(self):
        if self.are_long and self.random.random() < 0.999:
            return b"%g" % (self.random.randrange(-200, 200) / 4)
        return self.random.choice(SCORES if self.random.random() < 0.2 else SCORES[:6])

    def bound(self):
        return self.pick(b"(", b"", b"") + self.score()

    def lex(self):
        return self.pick(b"-", b"+", b"[a", b"(b", b"[c", b"[", b"x")

    def zset(self, key):
        pairs = [part for name in self.names() for part in (self.score(), name)]
        flags = [b"NX", b"xx", b"GT", b"LT", b"CH", b"INCR"]
        flags = self.random.sample(flags, self.pick(0, 0, 1, 2))
        limit = self.pick([], [], [b"LIMIT", self.index(), self.index()])
        scores = self.pick([], [b"WITHSCORES"])
        by_score = [self.bound(), self.bound()]
        options = self.pick([], [b"REV"])
        # What removes ranges leaves little of long ones.
        may_cut = not self.are_long or self.random.random() < 0.03
        return self.pick(
            [b"ZADD", key, *flags, *pairs],
            [b"ZADD", key, *pairs],
            [b"ZINCRBY", key, self.score(), self.name()],
            [self.pick(b"ZREM", b"ZMSCORE"), key, *self.names()],
            [self.pick(b"ZSCORE", b"ZRANK", b"ZREVRANK"), key, self.name()],
            [self.pick(b"ZCARD", b"TYPE"), key],
            [self.pick(b"ZCOUNT", b"ZREMRANGEBYSCORE" if may_cut else b"ZCOUNT"), key, *by_score],
            [self.pick(b"ZRANGE", b"ZREVRANGE"), key, self.index(), self.index(), *scores],
            [b"ZRANGE", key, *by_score, b"BYSCORE", *options, *limit, *scores],
            [b"ZRANGE", key, self.index(), self.index(), *options, *limit, *scores],
            [self.pick(b"ZRANGEBYSCORE", b"ZREVRANGEBYSCORE"), key, *by_score, *scores, *limit],
            [b"ZREMRANGEBYRANK" if may_cut else b"ZRANGE", key, self.index(), self.index()],
            [self.pick(b"ZPOPMIN", b"ZPOPMAX"), key, *self.pick([], [self.index()] * may_cut)],
            self.scan(b"ZSCAN", key),
            *([] if self.is_narrow else self.about_names()),
        )

    def about_names(self):
        """Names have an order only where all scores are equal."""
        name = self.pick(b"ZLEXCOUNT", b"ZRANGEBYLEX", b"ZREVRANGEBYLEX", b"ZREMRANGEBYLEX")
        members = [part for name in self.names() for part in (b"0", name)]
        return [[name, b"zlex", self.lex(), self.lex()], [b"ZADD", b"zlex", *members]]

    def entry_id(self):
        ids = [b"%d-%d" % (self.random.randint(0, self.tick + 2), self.random.randint(0, 2)),
               b"%d" % self.random.randint(0, self.tick + 1)]
        last = b"18446744073709551615-18446744073709551615"
        return self.pick(*ids * 10, b"0", b"0-0", b"x", last)

    def last_id(self, key):
        """redis-server 7.0 lets ids go back once all entries are gone."""
        self.tick += 5
        return [b"XSETID", key, self.pick(b"%d" % self.tick, b"x")]

    def bounds_of_ids(self):
        def end(outermost):
            return self.pick(outermost, outermost, b"+", b"-", self.entry_id(),
                             b"(" + self.entry_id())
        return end(b"-"), end(b"+")

    def trimming(self):
        kind = self.pick([b"MAXLEN", self.pick(b"0", b"3", b"20", b"200", b"-1", b"x")],
                         [b"minid", self.entry_id()])
        kind.insert(1, b"=") if self.random.random() < 0.3 else None
        return kind + self.pick(*[[]] * 20, [b"LIMIT", b"3"])

    def stream(self, key):
        self.tick += self.pick(0, 0, 1, 3)
        fields = [self.value() for _ in range(2 * self.pick(1, 1, 2) + self.pick(*[0] * 30, 1))]
        new = self.pick(b"%d-*" % self.tick, b"%d" % self.tick, b"%d-1" % self.tick,
                        b"%d-2" % self.random.randint(0, self.tick), b"0-0", b"x")
        options = self.pick(*[[]] * 6, [b"NOMKSTREAM"], self.trimming())
        add = [b"XADD", key, *options, new, *fields]
        group, consumer = self.pick(b"g1", b"g1", b"g2", b""), self.pick(b"c1", b"c2", b"c3")
        ids = [self.entry_id() for _ in range(self.pick(1, 1, 3))]
        # redis-server claims an entry as often as it is named.
        claimed = {id.removesuffix(b"-0"): id for id in ids}.values()
        first, last = self.bounds_of_ids()
        count = self.pick([], [b"COUNT", self.pick(b"0", b"1", b"3", b"100", b"-1", b"x")])
        only_ids = self.pick([], [b"JUSTID"])
        claims = self.pick([], [], [b"IDLE", b"1000000"], [b"RETRYCOUNT", b"7"], [b"FORCE"],
                           [b"LASTID", self.entry_id()], [b"what"], [b"RETRYCOUNT", b"-1"],
                           [b"TIME", b"-1"], [b"IDLE", b"99999999999999"])
        # redis-server takes the last id there can be for `>`.
        wanted = self.pick(b">", b">", *[id for id in ids if len(id) < 30], b"$")
        deliver = [b"XREADGROUP", b"GROUP", group, consumer, *count, *self.pick([], [], [b"NOACK"]),
                   b"STREAMS", key, wanted]
        create = [b"XGROUP", b"CREATE", key, group, self.pick(b"0", b"$", self.entry_id()),
                  *self.pick([], [b"MKSTREAM"]), *self.pick([], [], [b"ENTRIESREAD", b"2"])]
        return self.pick(
            add, add, add, add, deliver, deliver, deliver, create,
            [self.pick(b"XLEN", b"TYPE", b"GET", b"EXISTS"), key],
            [b"XRANGE", key, first, last, *count],
            [b"XREVRANGE", key, last, first, *count],
            [b"XDEL", key, *[id for id in ids if id != b"x"], b"1-1"],
            [b"XTRIM", key, *self.trimming()],
            [b"XREAD", *count, b"STREAMS", key, self.pick(b"0", b"$", b">", self.entry_id())],
            [b"XGROUP", b"SETID", key, group, self.pick(b"0", b"$", self.entry_id())],
            [b"XGROUP", self.pick(b"CREATECONSUMER", b"delconsumer"), key, group, consumer],
            [b"XACK", key, group, *[id for id in ids if id != b"x"], b"1-1"],
            [b"XPENDING", key, group],
            [b"XPENDING", key, group, first, last, self.pick(b"1", b"100"),
             *self.pick([], [consumer])],
            [b"XCLAIM", key, group, consumer, b"0", *claimed, *claims, *only_ids],
            [b"XAUTOCLAIM", key, group, consumer, self.pick(b"0", b"0", b"100000"), first, *count,
             *only_ids],
            [b"XINFO", self.pick(b"STREAM", b"GROUPS", b"groups"), key],
            [b"XINFO", b"CONSUMERS", key, group],
            *self.pick([], [], [], [self.last_id(key)],
                       [[b"XGROUP", b"DESTROY", key, group]]),
        )

    def transaction(self):
        """Commands between MULTI and its end, some of them behind WATCH."""
        watch = self.pick([], [[b"WATCH", self.random.choice(KEYS[3:5])]])
        # With watched keys all have to be of one slot, and where there are scripts.
        self.is_narrow = bool(watch) or self.pick(True, False)
        self.is_queued = True
        inner = [self.next() for _ in range(self.pick(0, 1, 5))]
        self.is_queued = False
        change = self.pick([], [[b"APPEND", self.key(), b"1"]], [[b"UNWATCH"]])
        self.is_narrow = False
        return watch + change + [[b"MULTI"], *inner, [self.pick(b"EXEC", b"exec", b"DISCARD")]]

    def script(self):
        """A command that a script carries out."""
        self.is_narrow = True
        command = self.next()
        self.is_narrow = False
        return [[b"EVAL", SCRIPT, b"3", *KEYS[3:5], FLOAT_KEY, *command]]

    def group(self):
        """Commands that belong together."""
        return self.pick(*[lambda: [self.next()]] * 30, self.transaction, self.script)()


SCRIPT = b"return redis.call(unpack(ARGV))"


def is_number(text):
    try:
        return float(text) is not None
    except (TypeError, ValueError):
        return False


def in_any_order(command, answer):
    """An answer whose parts may come in any order, with each in its place."""
    kind, parts = answer
    if kind not in b"*~%" or not parts:
        return answer
    name = command[0].upper()
    if name in (b"SMEMBERS", b"SUNION", b"SINTER", b"SDIFF", b"HKEYS", b"HVALS"):
        return sorted(parts)
    if name == b"HGETALL":
        return sorted(zip(parts[::2], parts[1::2]))
    if name == b"SSCAN":
        return parts[0], sorted(parts[1][1])
    if name == b"HSCAN":
        return parts[0], sorted(zip(parts[1][1][::2], parts[1][1][1::2]))
    if name == b"ZSCAN":
        scores = [float(score) for _, score in parts[1][1][1::2]]
        return parts[0], sorted(zip(parts[1][1][::2], scores))
    return answer


def without_times(command, answer):
    """What an answer about a stream says, but for how long ago something was, and how redis-server
    keeps it."""
    kind, parts = answer
    if kind not in b"*%" or not parts:
        return answer
    if command[0].upper() == b"XPENDING" and len(command) > 3:
        return [[id, consumer, count] for _, (id, consumer, _, count) in parts]
    if command[0].upper() == b"XINFO" and command[1].upper() == b"CONSUMERS":
        return [fields[:4] for _, fields in parts]
    if command[0].upper() == b"XINFO" and command[1].upper() == b"STREAM":
        return parts[:2] + parts[6:]
    return answer


def are_same_scores(ours, theirs):
    """Whether answers are the same but for how numbers are written."""
    if isinstance(ours[1], list) and isinstance(theirs[1], list):
        return len(ours[1]) == len(theirs[1]) and all(map(are_same_scores, ours[1], theirs[1]))
    are_numbers = is_number(ours[1]) and is_number(theirs[1])
    return ours == theirs or (
        ours[0] == theirs[0] and are_numbers and float(ours[1]) == float(theirs[1]))


def without_large_integers(answer):
    """An answer of a script, whose numbers are floating point: the last digits of integers beyond
    2^53, and the sign of those that an integer cannot hold, differ between machines."""
    kind, value = answer
    if isinstance(value, list):
        return kind, [without_large_integers(part) for part in value]
    return (kind, b"large") if kind == b":" and abs(int(value)) >= 1 << 53 else answer


def is_same(command, ours, theirs):
    if command[0] == b"EVAL":
        command = command[6:]
        ours, theirs = without_large_integers(ours), without_large_integers(theirs)
    if ours[0] == theirs[0] == b"-":
        codes = {ours[1].split()[0], theirs[1].split()[0]}
        # Which of two errors comes first is nobody's business.
        return len(codes) == 1 or codes <= {b"ERR", b"WRONGTYPE", b"NOGROUP"}
    unit_ms = {b"TTL": 1_000, b"EXPIRETIME": 1_000, b"PTTL": 1, b"PEXPIRETIME": 1}
    if command[0].upper() in unit_ms and ours[0] == theirs[0] == b":":
        numbers = int(ours[1]), int(theirs[1])
        if min(numbers) >= 0:
            return abs(numbers[0] - numbers[1]) * unit_ms[command[0].upper()] <= TOLERANCE_MS
    if command[0].upper().startswith(b"Z") and command[0].upper() != b"ZSCAN":
        return are_same_scores(ours, theirs)
    if command[0].upper() in (b"XPENDING", b"XINFO"):
        return without_times(command, ours) == without_times(command, theirs)
    return in_any_order(command, ours) == in_any_order(command, theirs)


def all_keys(server, pattern):
    """The keys that match, by KEYS and by SCAN, which must agree."""
    cursor, scanned = b"0", []
    while True:
        _, ((_, cursor), (_, keys)) = server.ask(b"SCAN", cursor, b"MATCH", pattern, b"COUNT", b"7")
        scanned += keys
        if cursor == b"0":
            break
    _, keys = server.ask(b"KEYS", pattern)
    assert sorted(scanned) == sorted(keys), (pattern, scanned, keys)
    return sorted(keys)


def all_elements(server, name, key):
    """Everything that HSCAN and its kin find in a collection."""
    cursor, scanned = b"0", []
    while True:
        kind, answer = server.ask(name, key, cursor)
        if kind == b"-":
            return answer.split()[0]
        (_, cursor), (_, elements) = answer
        scanned += [element for _, element in elements]
        if cursor == b"0":
            break
    if name == b"SSCAN":
        return sorted(set(scanned))
    pairs = zip(scanned[::2], scanned[1::2])
    return sorted({(one, float(other) if name == b"ZSCAN" else other) for one, other in pairs})


def compare_unsorted(coracle, redis_server):
    """SORT BY nosort is not among the drawn commands, whose keys may be sets, without an order."""
    commands = ["DEL {o}list {o}zset", "RPUSH {o}list c a d b", "ZADD {o}zset 1 c 2 a 3 d 4 b"]
    commands += [f"SORT {key} BY nosort {order} {limit}"
                 for key in ("{o}list", "{o}zset") for order in ("ASC", "DESC")
                 for limit in ("", "LIMIT 1 2", "LIMIT -1 2", "LIMIT 3 -1", "LIMIT 2 9",
                               "LIMIT 4 1", "LIMIT 1 0")]
    for command in commands:
        ours, theirs = (server.ask(*command.encode().split()) for server in (coracle, redis_server))
        assert ours == theirs, (command, ours, theirs)


def lua_value(chance, depth=0):
    """The text of a value that MessagePack has a form for."""
    kinds = [lambda: repr(chance.choice([0, 1, -1, 0.5, 0.1, 1e300]) * 2 ** chance.randrange(8)),
             lambda: str(chance.choice([1, -1]) * 2 ** chance.randrange(63) - chance.randrange(2)),
             lambda: f"('\\{chance.randrange(256)}'):rep({chance.choice([0, 31, 32, 255, 256])})",
             lambda: chance.choice(["true", "false"])]
    if depth < 3:
        elements = lambda: (lua_value(chance, depth + 1) for _ in range(chance.choice([0, 2, 16])))
        key = chance.choice(["2", "0.5", "'a'"])
        kinds += [lambda: "{" + ",".join(elements()) + "}",
                  lambda: f"{{[{key}] = {lua_value(chance, 3)}}}"]
    return chance.choice(kinds)()


def library_call(chance):
    """The text of some calls of `bit`, `struct` or `cmsgpack`."""
    number = lambda: str(chance.choice([1, -1]) * chance.getrandbits(chance.choice([3, 8, 32, 45])))
    name = chance.choice("tobit bnot bswap lshift rshift arshift rol ror band bor bxor".split())
    fields = chance.choices("< > ! !2 b B h H l L T i I i3 I5 f d x s c2 Bc0".split(), k=6)
    values = {"s": ["'ab'"], "c2": ["'abc'"], "Bc0": ["3", "'abc'"], "x": []}
    values = [value for field in fields if field[0] not in "<>!"
              for value in values.get(field, [number()])]
    form = repr("".join(fields))
    record = f"struct.pack({','.join([form, *values])})"
    packed = f"cmsgpack.pack({lua_value(chance)}, {lua_value(chance)})"
    return chance.choice([
        f"bit.{name}({number()}, {number()}), bit.tohex({number()}, {chance.randrange(-9, 10)})",
        f"{record}, struct.unpack({form}, {record})",
        f"{packed}, cmsgpack.pack(cmsgpack.unpack({packed})), (cmsgpack.unpack_one({packed}))"])


def compare_libraries(coracle, redis_server, seed):
    """What the libraries of Lua make of random values."""
    chance = random.Random(seed)
    for _ in range(200):
        script = (f"local all = {{{library_call(chance)}}} for place, one in ipairs(all) do "
                  "if type(one) == 'number' then all[place] = ('%.17g'):format(one) end end "
                  "return all").encode()
        ours, theirs = (server.ask(b"EVAL", script, b"0") for server in (coracle, redis_server))
        assert ours == theirs and ours[0] == b"*", (seed, script, ours, theirs)


def compare(coracle, redis_server, seed, count):
    """Sends `count` commands to both and fails at the first answer that differs."""
    commands = Commands(seed)
    for server in (coracle, redis_server):
        server.ask(b"HELLO", b"3" if seed % 2 else b"2")
        server.ask(b"FLUSHALL")
    asked, queued = [], []
    while len(asked) < count:
        batch = sum((commands.group() for _ in range(commands.pick(1, 5, 30))), [])
        coracle.send(batch)
        redis_server.send(batch)
        for command in batch:
            asked.append([part[:50] for part in command])
            ours, theirs = coracle.answer(), redis_server.answer()
            if command[0].upper() == b"EXEC" and ours[0] == theirs[0] == b"*" and ours[1]:
                are_same = len(ours[1]) == len(theirs[1]) and all(
                    map(is_same, queued, ours[1], theirs[1]))
            else:
                are_same = is_same(command, ours, theirs)
            queued = [*queued, command] if ours == (b"+", b"QUEUED") else []
            assert are_same, (
                f"seed {seed}, command {len(asked)}: {asked[-1]}\n  coracle      {ours}\n"
                f"  redis-server {theirs}\n  before it: {asked[-20:-1]}")
    for pattern in (b"*", b"?", b"[a-b]", b"{tag}*", b"[^a]", b"*k", b"\\a", b"k*k", b"", b"[a"):
        ours, theirs = (all_keys(server, pattern) for server in (coracle, redis_server))
        assert ours == theirs, (pattern, ours, theirs)
    compare_unsorted(coracle, redis_server)
    compare_libraries(coracle, redis_server, seed)
    names = {b"hash": b"HSCAN", b"set": b"SSCAN", b"zset": b"ZSCAN"}
    for kind, name in names.items():
        for key in [*COLLECTIONS[kind], *KEYS[3:5], b"{s}1", b"{s}4", b"{s}5", b"zlex"]:
            ours, theirs = (all_elements(s, name, key) for s in (coracle, redis_server))
            assert ours == theirs, (seed, name, key, ours, theirs)
