"""Medians, spreads and ratios over the turns, and the tables that show them.

Ratios are to the contestant that is named first for an operation, turn by turn. A ratio of
throughput above one and a ratio of processor time or latency below one are the better ones.
"""

import statistics

SUMMARIZED = ["throughput", "p50_us", "p99_us", "p999_us", "reads_p99_us", "writes_p99_us",
              "server_cpu_us", "busiest_server_cpu_us", "disk_bytes", "loadgen_cpu_us",
              "late_share", "stolen_share", "settle_seconds"]
# The load generator's own part of latencies and the rest, where it was asked to tell them apart.
PARTS = ["own_p50", "own_p99", "rest_p50", "rest_p99"]


def spread(values):
    """Median, lowest and highest."""
    return statistics.median(values), min(values), max(values)


def summarize(operation, results, **more):
    """A row for each contestant of an operation."""
    rows = []
    first_turn = next(iter(results.values()))[0]
    parts = [name for name in PARTS if f"{name}_us" in first_turn]
    for contestant, turns in results.items():
        row = {"operation": operation, **more, "contestant": contestant}
        for name in SUMMARIZED + [f"{part}_us" for part in parts]:
            row[name], row[f"{name}_low"], row[f"{name}_high"] = spread(
                [result[name] for result in turns])
        row["errors"] = sum(result["errors"] for result in turns)
        row["bounded_turns"] = sum(result["loadgen_is_bottleneck"] for result in turns)
        row["rewriting_turns"] = sum(result["has_rewritten"] for result in turns)
        row["turns"] = turns
        rows.append(row)
    for row in rows:
        compare(row, rows[0], "ratio", "throughput")
        for name in ("server_cpu", "busiest_server_cpu", "p50", "p99", "p999", *parts):
            compare(row, rows[0], f"{name}_ratio", f"{name}_us")
        # What does nothing with a request but answer it, where it took part.
        for echo in (other for other in rows if other["contestant"] == "echo"):
            compare(row, echo, "server_cpu_over_echo", "server_cpu_us")
    return rows


def compare(row, base, name, field):
    """Adds the median of the ratios by turn to a row, and the range that half of them are in. None
    where there are too few."""
    ratios = by_turn(field, row["turns"], base["turns"])
    row[name] = statistics.median(ratios) if ratios else None
    row[f"{name}_half"] = half(ratios) if len(ratios) > 1 else None


def by_turn(field, ours, theirs):
    """The ratios of a figure, turn by turn. What disturbs the machine for some turns meets all
    contestants, and would otherwise decide whose median it is. A turn in which theirs is nothing
    says nothing: a short one may have used less than a tick of the clock."""
    return [own[field] / other[field] for own, other in zip(ours, theirs, strict=True)
            if other[field]]


def half(values):
    """The lower and the upper quartile."""
    low, _, high = statistics.quantiles(values, n=4, method="inclusive")
    return low, high


def ratio(row, name):
    """The cell for a ratio."""
    if row[f"{name}_half"] is None:
        return decimal(row[name])
    low, high = row[f"{name}_half"]
    return f"{decimal(row[name])} ({decimal(low)} – {decimal(high)})"


def decimal(value, unit=1):
    return "–" if value is None else f"{value / unit:.2f}"


def table(columns, rows):
    lines = ["| " + " | ".join(columns) + " |", "|" + "---|" * len(columns)]
    return "\n".join(lines + ["| " + " | ".join(cells) + " |" for cells in rows])


def operations_table(rows):
    columns = ["operation", "pipeline", "contestant", "ops/s (median)", "spread", "ratio", "p99 ms",
               "server CPU µs/op", "CPU ratio", "CPU over echo", "busiest server CPU µs/op",
               "disk bytes/op", "loadgen CPU µs/op", "loadgen at its limit", "work left s",
               "log rewritten", "stolen %", "errors"]
    return table(columns, [[
        row["operation"], str(row["pipeline"]), row["contestant"], f"{row['throughput']:,.0f}",
        f"{row['throughput_low']:,.0f} – {row['throughput_high']:,.0f}", ratio(row, "ratio"),
        decimal(row["p99_us"], 1000), decimal(row["server_cpu_us"]), ratio(row, "server_cpu_ratio"),
        ratio(row, "server_cpu_over_echo") if "server_cpu_over_echo" in row else "–",
        decimal(row["busiest_server_cpu_us"]), f"{row['disk_bytes']:,.0f}",
        decimal(row["loadgen_cpu_us"]), f"{row['bounded_turns']} of {len(row['turns'])}",
        decimal(row["settle_seconds"]), f"{row['rewriting_turns']} of {len(row['turns'])}",
        decimal(row["stolen_share"], 0.01), str(row["errors"])] for row in rows])


def quantile(row, name):
    """The cells for a quantile of latency and for its ratio."""
    return decimal(row[f"{name}_us"], 1000), ratio(row, f"{name}_ratio")


def open_loop_table(rows):
    columns = ["open loop, ops/s", "contestant", "peak ops/s", "answered ops/s", "p50 ms", "ratio",
               "p99 ms", "ratio", "of reads", "of writes", "p99.9 ms", "ratio", "server CPU µs/op",
               "CPU ratio", "sent late %", "stolen %", "errors"]
    return table(columns, [[
        f"{row['rate']:,}", row["contestant"], f"{row['peak']:,.0f}" if row["peak"] else "–",
        f"{row['throughput']:,.0f}", *quantile(row, "p50"), *quantile(row, "p99"),
        decimal(row["reads_p99_us"], 1000), decimal(row["writes_p99_us"], 1000),
        *quantile(row, "p999"),
        decimal(row["server_cpu_us"]), ratio(row, "server_cpu_ratio"),
        decimal(row["late_share"], 0.01), decimal(row["stolen_share"], 0.01),
        str(row["errors"])] for row in rows])


def parts_table(rows):
    columns = ["contestant", "generator's own p50 ms", "ratio", "p99 ms", "ratio",
               "the rest: p50 ms", "ratio", "p99 ms", "ratio"]
    return table(columns, [
        [row["contestant"], *(cell for part in PARTS for cell in quantile(row, part))]
        for row in rows])


def restarts_table(rows):
    columns = ["restart with keys", "contestant", "seconds (median)", "spread", "ratio", "files MB"]
    return table(columns, [[
        f"{row['keys']:,}", row["contestant"], decimal(row["seconds"]),
        f"{decimal(row['seconds_low'])} – {decimal(row['seconds_high'])}", decimal(row["ratio"]),
        f"{row['files_bytes'] / 1e6:,.0f}"] for row in rows])
