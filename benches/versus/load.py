"""Puts load on contestants and measures them, in a closed loop or an open one.

In each round all contestants start anew and empty, and then take short turns, so that whatever else
the machine does meets all of them alike.
"""

import contextlib
import json
import os
import statistics
import subprocess
import sys
import time
import types

from contestants import program

WARM_UP_SECONDS = 1
# What is in flight at the end of a turn does not count, and is an eighth of a slow contestant's
# second. So each turn begins with as much in flight.
TURN_WARM_UP_SECONDS = 0.25
# Contestants are compared by reads that find their keys.
HIT_RATIO_MIN = 0.99
# A new log is still being laid out, and never shortened. So long it is written as fast as it can be
# before the turns, by round. Were that always the same, redis-server would come to the rewrite of
# its log in the same turn of each, or in none.
AGEING_SECONDS = [3, 4, 5, 6, 7]
# Keys that are written to a full cache, for each that it has room for.
KEYS_PER_ROOM = 10


def at_least_one(text):
    number = int(text)
    if number < 1:
        raise ValueError(f"{number} is less than 1")
    return number


def numbers(text):
    return [at_least_one(part) for part in text.split(",")]


def value_sizes(options):
    """One length, or the shortest and the longest, as the load generator takes them."""
    percent = getattr(options, "value_spread", 0)
    if not percent:
        return str(options.value_bytes)
    more = options.value_bytes * percent // 100
    return f"{options.value_bytes - more}-{options.value_bytes + more}"


def generate(servers, options, *flags, keys=None, addresses=None):
    """Runs the load generator against servers to its end."""
    command = [*servers.generator_prefix, program("coracle-loadgen"),
               "--addr", ",".join(addresses or servers.addresses), "--protocol", servers.protocol,
               "--connections", str(options.connections), "--keys", str(keys or options.keys),
               "--value-size", value_sizes(options), "--quiet", *servers.generator_flags,
               *flags]
    done = subprocess.run(command, capture_output=True, text=True, timeout=options.seconds + 600)
    if done.returncode != 0:
        raise RuntimeError(f"{command}: {done.stdout}\n{done.stderr}")


def measure(start, options, *flags):
    """Figures of one contestant under one load. Times are in microseconds."""
    with start() as servers:
        fill(servers, options)
        return measure_filled(servers, options, *flags)


def fill(servers, options, *flags):
    """Writes every key once, to each of servers that know nothing of each other."""
    for addresses in [[one] for one in servers.addresses] if servers.are_apart else [None]:
        generate(servers, options, "--prefill", "--requests", "1000", *flags, addresses=addresses)


def measure_filled(servers, options, *flags, warm_up_seconds=WARM_UP_SECONDS):
    """Figures of servers that run and hold all keys."""
    report_file = os.path.join(servers.directory, "report.json")
    before, disk_bytes_before = servers.cpu_seconds(), servers.disk_bytes()
    ticks_before, rewrites_before = machine_ticks(), servers.rewrites()
    generate(servers, options, *flags, "--duration", f"{options.seconds}s",
             "--warmup", f"{warm_up_seconds}s", "--json", report_file)
    ended = time.monotonic()
    servers.settle()
    settle_seconds = time.monotonic() - ended
    cpu = [after - before for before, after in zip(before, servers.cpu_seconds())]
    stolen, ticks = (after - before for before, after in zip(ticks_before, machine_ticks()))
    servers.check_running()
    with open(report_file) as file:
        result = figures(json.load(file), cpu, servers.disk_bytes() - disk_bytes_before)
    if result["hit_ratio"] is not None and result["hit_ratio"] < HIT_RATIO_MIN:
        raise RuntimeError(f"only {result['hit_ratio']:.0%} of the reads found a value, and misses "
                           "cost less: give fewer --keys or --value-bytes")
    return {**result, "stolen_share": stolen / max(1, ticks), "settle_seconds": settle_seconds,
            "has_rewritten": servers.rewrites() > rewrites_before}


def machine_ticks():
    """For how long CPUs of this machine were ready while its host ran something else, and for how
    long all of them have been there."""
    with open("/proc/stat") as stat:
        # The eighth is what was stolen, and those behind it are parts of others.
        ticks = [int(field) for field in stat.readline().split()[1:9]]
    return ticks[-1], sum(ticks)


def figures(report, cpu, disk_bytes):
    # The servers worked for the warm-up and the drain, too.
    operations, end = 0, 0
    for second in report["seconds"]:
        operations += second["rate"] * (second["end_s"] - end)
        end = second["end_s"]
    operations = max(1, operations)
    latencies, errors = report["all"], report["errors"]
    parts = {f"{name}_{quantile}_us": part[f"{quantile}_ns"] / 1000
             for name, part in (report["parts"] or {}).items() for quantile in ("p50", "p99")}
    return {
        **parts,
        "throughput": report["throughput"],
        "p50_us": latencies["p50_ns"] / 1000,
        "p99_us": latencies["p99_ns"] / 1000,
        "p999_us": latencies["p999_ns"] / 1000,
        "reads_p99_us": report["reads"]["p99_ns"] / 1000,
        "writes_p99_us": report["writes"]["p99_ns"] / 1000,
        # What was sent in the warm-up and lost behind it shows only by its connection.
        "errors": sum(errors[kind] for kind in ("not_done", "unknown", "protocol"))
        or errors["connections_lost"] or int(not report["throughput"]),
        "server_cpu_us": sum(cpu) * 1e6 / operations,
        "busiest_server_cpu_us": max(cpu) * 1e6 / operations,
        "disk_bytes": disk_bytes / operations,
        "loadgen_cpu_us": report["generator"]["cpu_ns_per_operation"] / 1000,
        "late_share": report["generator"]["late_share"],
        "loadgen_is_bottleneck": report["generator"]["is_bottleneck"],
        "connections": report["generator"]["connections"],
        "hit_ratio": report["hit_ratio"],
    }


def alternate(label, names, starts, options, *flags):
    """The figures of each contestant, one per turn. Every other round they start in reverse and
    every other turn they go in reverse, since who comes second may be a few percent slower.
    Each turn has keys and arrival times of its own, the same for all: with those of the turn
    before, a full cache would only be written over."""
    results = {name: [] for name in names}
    for round_number in range(1, options.rounds + 1):
        with contextlib.ExitStack() as running:
            ageing_seconds = AGEING_SECONDS[(round_number - 1) % len(AGEING_SECONDS)]
            starting = names if round_number % 2 else names[::-1]
            servers = {name: running.enter_context(starts[name]()) for name in starting}
            for name in starting:
                fill(servers[name], options)
                if "fsync" in label:
                    generate(servers[name], options, "--reads", "0", "--pipeline", "64",
                             "--duration", f"{ageing_seconds}s")
                generate(servers[name], options, *flags, "--duration", f"{WARM_UP_SECONDS}s")
                servers[name].settle()
            for turn in range(1, options.turns + 1):
                for name in names if (round_number + turn) % 2 == 0 else names[::-1]:
                    seed = str(round_number * options.turns + turn)
                    result = measure_filled(servers[name], options, *flags, "--seed", seed,
                                            warm_up_seconds=TURN_WARM_UP_SECONDS)
                    check_disk(label, name, result)
                    results[name].append(result)
                    tell(f"{label} round {round_number} turn {turn} {name}", result)
    return results


def check_disk(label, name, result):
    """Logs in memory would make `fsync` cost nothing."""
    has_written = result["writes_p99_us"] > 0
    if "fsync" in label and has_written and not result["disk_bytes"]:
        raise RuntimeError(f"{name} has written nothing to a disk: let TMPDIR name a directory "
                           "that is on one")


def tell(label, result):
    print(f"{label}: {result['throughput']:,.0f}/s p99 {result['p99_us']:.0f} us, servers "
          f"{result['server_cpu_us']:.2f} us/op, loadgen {result['loadgen_cpu_us']:.2f} us/op, "
          f"stolen {result['stolen_share']:.0%}, errors {result['errors']}, "
          f"{result['connections']} connections",
          file=sys.stderr, flush=True)


def closed_loop(operation, reads, names, pipeline, starts, options):
    """The figures of an operation at a pipeline depth, by contestant."""
    flags = ["--reads", str(reads), "--pipeline", str(pipeline)]
    if operation == "SET-full":
        options = types.SimpleNamespace(**{**vars(options), "keys": KEYS_PER_ROOM * options.keys})
        flags += ["--ttl", "3600"]
    return alternate(f"pipeline {pipeline} {operation}", names, starts, options, *flags)


def open_loop(reads, names, references, starts, options):
    """The figures of contestants at half of the peak of the slowest of them, or at the rate that
    the options name, by contestant, with the peaks, if they were looked for, and the rate in
    operations per second. The references get the same load, and have no say in it."""
    peaks = {}
    if options.rate is None:
        once = types.SimpleNamespace(**{**vars(options), "turns": 1})
        turns = alternate("open: peak", names, starts, once,
                          "--reads", str(reads), "--pipeline", "1")
        peaks = {name: statistics.median(turn["throughput"] for turn in turns[name])
                 for name in names}
    rate = options.rate or max(1, int(min(peaks.values()) / 2))
    results = alternate(f"open: {rate:,}/s", names + references, starts, options,
                        "--reads", str(reads), "--rate", str(rate), "--arrivals", "poisson",
                        *(["--own-part"] if options.own_part else []))
    return results, peaks, rate
