"""Coracle's goals of speed: what measures each, which figure it is, and what that has to be.

A goal holds where the median keeps its bound, in at least five rounds, and no request has failed
that should not have: a server is fast that answers with errors. Nothing here runs anything.
"""

import dataclasses
import json
import math
import operator
import os
import statistics
import sys
from typing import Callable

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", "versus"))

from report import by_turn, half

ROUNDS_MIN = 5

# By the name of their files. Each also takes --rounds and --out.
MEASUREMENTS = {
    "one-node": "benches/versus/run --shards 4 --only SET-1,GET-1 --turns 2 "
                "--without coracle-one-binary",
    "three-nodes": "benches/versus/run --shards 12 --only SET,SET-fsync --pipelines 1,16,64 "
                   "--turns 2 --without etcd,coracle-any,coracle-fsync-any",
    "etcd": "benches/versus/run --shards 12 --only SET-fsync --pipelines 16 --turns 2",
    "reads": "benches/versus/run --shards 12 --only GET,GET-shard --pipelines 16 --turns 2 "
             "--without etcd",
    "latency": "benches/versus/run --shards 12 --only open --turns 5 --without redis-pinned,"
               "coracle-pinned,coracle-one,coracle-one-polling,coracle-apart,relay,redis-async",
    "overload-shed": "benches/overload/run --durability memory --pipelines 65536 --seconds 15 "
                     "--generators 1 --shed-after 250ms",
    "overload": "benches/overload/run --durability memory --pipelines 65536 --generators 1",
    "connections": "benches/connections/run --only coracle",
    "idle": "benches/idle/run --shards 256 --durability memory --seconds 15",
}
RELATIONS = {"≤": operator.le, "<": operator.lt, "≥": operator.ge}


@dataclasses.dataclass
class Figure:
    """A value for each turn or round, and how many requests have failed in them."""
    values: list
    failed: int = 0

    def spread(self):
        """The range of the middle half; of fewer than ten values, that of all."""
        if len(self.values) < 10 or math.inf in self.values:
            return min(self.values), max(self.values)
        return half(self.values)


@dataclasses.dataclass
class Goal:
    """A row of the table. `figures` makes one for each bound of the rows of a measurement."""
    what: str
    measurement: str
    figures: Callable
    relation: str
    bounds: list
    decimals: int = 2

    def outcomes(self, results):
        """For each bound, whether it holds and what there is to say."""
        if results is None:
            return [(False, "not measured") for _ in self.bounds]
        pairs = zip(self.figures(results["rows"]), self.bounds, strict=True)
        return [self.outcome(*pair, results["options"]["rounds"]) for pair in pairs]

    def outcome(self, figure, bound, rounds):
        keeps, median = RELATIONS[self.relation], statistics.median(figure.values)

        def written(value):
            """On the side of the bound that the value is on."""
            decimals = self.decimals
            while keeps(round(value, decimals), bound) != keeps(value, bound):
                decimals += 1
            return number(value, decimals)

        flaws = [f", {figure.failed:,} failed"] if figure.failed else []
        if rounds < ROUNDS_MIN:
            flaws.append(", too few rounds")
        holds = keeps(median, bound) and not flaws
        text = written(median) + "".join(flaws)
        low, high = map(written, figure.spread())
        spread = f" ({low} – {high})" if low != high else ""
        return holds, (text if holds else f"**{text}**") + spread


def number(value, decimals):
    return "beyond the run" if math.isinf(value) else f"{value:,.{decimals}f}"


def turns(rows, operation, pipeline, contestant):
    [row] = (row for row in rows if (row["operation"], row.get("pipeline"), row["contestant"])
             == (operation, pipeline, contestant))
    return row["turns"]


def absolute(field, runs):
    return Figure([run[field] for run in runs], sum(run["errors"] for run in runs))


def relative(field, ours, theirs):
    return Figure(by_turn(field, ours, theirs), sum(run["errors"] for run in ours + theirs))


def over(peer, contestant, fields, operations, pipelines):
    """The figures of a contestant of benches/versus/run over those of a peer."""
    return lambda rows: [
        relative(field, *(turns(rows, operation, pipeline, name) for name in (contestant, peer)))
        for field in fields for operation in operations for pipeline in pipelines]


def one_node_over(peer, pipeline):
    return over(peer, "coracle-one", ["server_cpu_us"], ["GET-1", "SET-1"], [pipeline])


def cpu_per_set(rows):
    return [absolute("server_cpu_us", turns(rows, f"SET{suffix}", 16, f"coracle{suffix}"))
            for suffix in ("", "-fsync")]


def overload_failures(rows):
    """Requests that were neither answered nor refused. They have no latency, and at the peak they
    would raise the share."""
    return sum(each["overload"]["counts"][kind] for each in rows[0]["rounds"]
               for kind in ("unknown", "lost", "protocol")) + sum(
        each.get("peak_failures", 0) for each in rows[0]["rounds"])


def goodput(rows):
    shares = [100 * each["goodput_share"] for each in rows[0]["rounds"]]
    return [Figure(shares, overload_failures(rows))]


def refused(rows):
    counts = [each["overload"]["counts"] for each in rows[0]["rounds"]]
    return [Figure(
        [100 * each["refused"] / max(1, sum(each.values()) - each["answered"]) for each in counts],
        overload_failures(rows))]


def overload_seconds(rows):
    rounds, failed = rows[0]["rounds"], overload_failures(rows)
    back = [math.inf if each["back_s"] is None else each["back_s"] for each in rounds]
    return [Figure([each["overload"]["latency_us"]["p99"] / 1e6 for each in rounds], failed),
            Figure(back, failed)]


def overload_goals(what, measurement):
    return [
        Goal(what, measurement, goodput, "≥", [80], 0),
        # Not all: those that are in flight when the overload ends are answered behind it.
        Goal("… refused as *not done*, % of the rest", measurement, refused, "≥", [95], 0),
        # Bounded is what keeps the default deadline of a request.
        Goal("… p99 of the accepted / until all is as before, seconds", measurement,
             overload_seconds, "≤", [2, 5], 1),
    ]


def bytes_per_connection(rows):
    return [Figure([each["bytes_per_connection"] for each in rows["coracle"]])]


def p99_beside_idle(rows):
    pairs = [pair for each in rows["coracle"] for pair in each["turns"]]
    return [relative("p99_us", *([pair[kind] for pair in pairs] for kind in ("with", "without")))]


def idle_percent(rows):
    return [Figure([100 * max(row["cpu_share"]) for row in rows])]


GOALS = [
    Goal("CPU of one node over redis-server's at pipeline 16, GET / SET", "one-node",
         one_node_over("redis", 16), "≤", [0.6, 0.6]),
    Goal("… over memcached's", "one-node", one_node_over("memcached", 16), "≤", [0.9, 0.9]),
    Goal("… over that of an echo server", "one-node", one_node_over("echo", 16), "≤", [1.5, 1.5]),
    Goal("… over redis-server's at pipeline 1", "one-node", one_node_over("redis", 1), "≤", [1, 1]),
    Goal("SETs of three nodes in memory over redis-server's with two asynchronous replicas, "
         "pipeline 1 / 16 / 64", "three-nodes",
         over("redis-async", "coracle", ["throughput"], ["SET"], [1, 16, 64]),
         "≥", [0.9, 1.2, 1.2]),
    Goal("… with `fsync`, over `appendfsync always`", "three-nodes",
         over("redis-always", "coracle-fsync", ["throughput"], ["SET-fsync"], [1, 16, 64]),
         "≥", [1.2, 1.5, 1.5]),
    Goal("… with `fsync`, over etcd's, pipeline 16", "etcd",
         over("etcd", "coracle-fsync", ["throughput"], ["SET-fsync"], [16]), "≥", [20], 0),
    Goal("CPU of three nodes per SET at pipeline 16, in memory / with `fsync`, µs", "three-nodes",
         cpu_per_set, "≤", [3, 4]),
    Goal("linearizable GETs of three nodes over one redis-server's, pipeline 16", "reads",
         over("redis", "coracle", ["throughput"], ["GET"], [16]), "≥", [1.2]),
    # Each of the three answers a third.
    Goal("CPU of the busiest node per GET when all three replicas answer, over that when the "
         "leader does", "reads",
         over("coracle-shard", "coracle-shard-replicas", ["busiest_server_cpu_us"], ["GET-shard"],
              [16]), "≤", [0.34]),
    Goal("p99 / p99.9 of three nodes over one redis-server's, at random arrivals and half of the "
         "lower peak without pipelining", "latency",
         over("redis", "coracle", ["p99_us", "p999_us"], ["open"], [None]), "≤", [1.5, 1.5]),
    *overload_goals("answered when twice the peak is offered, % of the peak", "overload"),
    *overload_goals("the same with `--shed-after 250ms`, for 15 seconds and not 10",
                    "overload-shed"),
    Goal("memory for each of 10,000 idle connections, bytes", "connections", bytes_per_connection,
         "≤", [4096], 0),
    Goal("… p99 of 50 active ones, over that without them", "connections", p99_beside_idle,
         "≤", [1.2]),
    Goal("CPU of the busiest of three nodes with 256 idle shards, % of a core", "idle",
         idle_percent, "<", [2]),
]


def read(directory, name):
    """What a file of a directory of results holds; None if there is none."""
    try:
        with open(os.path.join(directory, f"{name}.json")) as file:
            return json.load(file)
    except FileNotFoundError:
        return None


def table(directory):
    """All goals with the outcomes that `directory` has, in Markdown. What falls short is bold."""
    results = {name: read(directory, name) for name in MEASUREMENTS}
    lines, verdicts = ["| what | outcome | goal | `--only` |", "|--|--|--|--|"], []
    for goal in GOALS:
        holds, texts = zip(*goal.outcomes(results[goal.measurement]))
        verdicts += holds
        bounds = goal.bounds if len(set(goal.bounds)) > 1 else goal.bounds[:1]
        lines.append(f"| {goal.what} | {' / '.join(texts)} | {goal.relation} "
                     f"{' / '.join(f'{bound:,}' for bound in bounds)} | `{goal.measurement}` |")
    return "\n".join([*lines, "", f"{sum(verdicts)} of {len(verdicts)} figures meet their goals."])
