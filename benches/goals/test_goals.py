"""That the table of goals tells the truth, and that the README has it. Nothing is measured here.

    python3 -B -m unittest discover -s benches/goals
"""

import contextlib
import io
import json
import math
import os
import pathlib
import runpy
import tempfile
import unittest
from unittest import mock

import goals

ROOT = pathlib.Path(__file__).resolve().parents[2]
RESULTS = ROOT / "benches/results/goals"
RUN = runpy.run_path(str(ROOT / "benches/goals/run"))


def outcome(values, relation, bound, failed=0, rounds=5):
    goal = goals.Goal("", "", None, relation, [bound])
    return goal.outcome(goals.Figure(values, failed), bound, rounds)


def overload_round(lost=0, **others):
    counts = {"answered": 1, "refused": 1, "unknown": 0, "lost": lost, "protocol": 0}
    return {"goodput_share": 1, "back_s": 1, **others,
            "overload": {"latency_us": {"p99": 1}, "counts": counts}}


class Verdicts(unittest.TestCase):
    def test_the_median_decides_and_what_falls_short_is_bold(self):
        self.assertEqual(outcome([1, 1.4, 9], "≤", 1.5), (True, "1.40 (1.00 – 9.00)"))
        self.assertEqual(outcome([1, 1.4, 9], "≥", 1.5), (False, "**1.40** (1.00 – 9.00)"))

    def test_a_near_miss_is_not_rounded_onto_its_bound(self):
        self.assertEqual(outcome([1.1996], "≥", 1.2), (False, "**1.1996**"))
        self.assertEqual(outcome([1.1996, 2, 3], "≥", 1.2), (True, "2.00 (1.1996 – 3.00)"))

    def test_no_goal_holds_with_failed_requests_or_in_too_few_rounds(self):
        self.assertEqual(outcome([2], "≥", 1, failed=3), (False, "**2.00, 3 failed**"))
        self.assertEqual(outcome([2], "≥", 1, rounds=4), (False, "**2.00, too few rounds**"))

    def test_a_round_that_never_recovers_counts(self):
        rounds = [overload_round(back_s=None)]
        self.assertEqual(goals.overload_seconds([{"rounds": rounds}])[1].values, [math.inf])
        self.assertFalse(outcome([1, math.inf, math.inf], "≤", 5)[0])

    def test_what_is_lost_under_overload_or_at_the_peak_counts_against_all_its_figures(self):
        rows = [{"rounds": [overload_round(lost=2), overload_round(peak_failures=3)]}]
        figures = goals.goodput(rows) + goals.refused(rows) + goals.overload_seconds(rows)
        self.assertEqual([figure.failed for figure in figures], [5] * 4)

    def test_ratios_are_by_turn_and_failures_of_the_peer_count(self):
        ours = [{"rate": 2, "errors": 0}, {"rate": 30, "errors": 1}]
        theirs = [{"rate": 1, "errors": 4}, {"rate": 10, "errors": 0}]
        self.assertEqual(goals.relative("rate", ours, theirs), goals.Figure([2, 3], failed=5))


class Directories(unittest.TestCase):
    def setUp(self):
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.directory = pathlib.Path(directory.name)

    def measure(self, status, is_same_build=True):
        """Runs a benchmark that writes results and ends with this status."""
        script = self.directory / "benchmark"
        script.write_text(f'#!/bin/sh\necho \'{json.dumps({"rows": []})}\' >"$4"\nexit {status}\n')
        os.chmod(script, 0o755)
        with mock.patch.dict(goals.MEASUREMENTS, idle=str(script)):
            with contextlib.redirect_stderr(io.StringIO()):
                return RUN["measure"]("idle", self.directory, 5, lambda: is_same_build)

    def test_what_was_not_measured_meets_no_goal(self):
        self.assertIn("\n0 of ", goals.table(self.directory))

    def test_a_benchmark_that_fails_leaves_no_results(self):
        self.assertFalse(self.measure(1))
        self.assertIsNone(goals.read(self.directory, "idle"))

    def test_a_benchmark_whose_programs_were_replaced_leaves_no_results(self):
        self.assertFalse(self.measure(0, is_same_build=False))
        self.assertIsNone(goals.read(self.directory, "idle"))

    def test_a_run_goes_on_with_the_same_build_only(self):
        RUN["prepare"](self.directory, {"coracle": "one"})
        self.assertTrue(self.measure(0))
        RUN["prepare"](self.directory, {"coracle": "one"})
        with self.assertRaisesRegex(SystemExit, "differ in coracle"):
            RUN["prepare"](self.directory, {"coracle": "another"})


class Pages(unittest.TestCase):
    def test_the_readme_has_the_table_of_the_results_in_the_tree(self):
        readme = (ROOT / "README.md").read_text(encoding="utf-8")
        self.assertTrue(goals.table(RESULTS) in readme,
                        "it is printed by: benches/goals/run benches/results/goals --table")

    def test_those_results_are_of_the_present_commands(self):
        for name, command in goals.MEASUREMENTS.items():
            self.assertIn(f"{command} --rounds", (RESULTS / f"{name}.md").read_text("utf-8"))
