"""That turns neither meet the rewrites of redis-server's log in step, nor hide them.

No server runs: the load and what servers tell are stood in for.
"""

import collections
import contextlib
import pathlib
import sys
import types
import unittest
from unittest import mock

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "versus"))

import contestants
import load

OPTIONS = types.SimpleNamespace(rounds=5, turns=2, seconds=1)


class Turns(unittest.TestCase):
    def test_logs_have_another_age_in_each_round_and_the_same_for_all_contestants(self):
        servers = {name: mock.Mock() for name in ("peer", "ours")}
        starts = {name: lambda one=one: contextlib.nullcontext(one)
                  for name, one in servers.items()}
        with mock.patch.multiple(load, generate=mock.DEFAULT, fill=mock.DEFAULT, tell=mock.DEFAULT,
                                 measure_filled=mock.DEFAULT, check_disk=mock.DEFAULT) as stand_ins:
            load.alternate("SET-fsync", list(servers), starts, OPTIONS)
        runs = [call.args for call in stand_ins["generate"].call_args_list]
        peer, ours = ([run[-1] for run in runs if run[0] is one and "--pipeline" in run]
                      for one in servers.values())
        self.assertEqual(peer, ours)
        self.assertEqual(len(set(ours)), OPTIONS.rounds)

    def test_a_turn_has_rewritten_only_if_a_rewrite_began_in_it(self):
        for counts, has_rewritten in [((9, 10), True), ((3, 3), False)]:
            told = [f"aof_rewrites:{count}\r\naof_rewrites_consecutive_failures:0\r\n"
                    for count in counts]
            servers = mock.Mock(directory="", cpu_seconds=list, disk_bytes=int,
                                rewrites=lambda: contestants.rewrites_of("host"))
            with (mock.patch.object(contestants, "ask", side_effect=told),
                  mock.patch.multiple(load, generate=mock.DEFAULT, machine_ticks=lambda: (0, 0),
                                      figures=lambda *_: {"hit_ratio": None}),
                  mock.patch("builtins.open", mock.mock_open(read_data="{}"))):
                result = load.measure_filled(servers, OPTIONS)
            self.assertEqual(result["has_rewritten"], has_rewritten)

    def test_logs_that_are_on_no_disk_are_not_measured(self):
        result = {"writes_p99_us": 1, "disk_bytes": 0}
        load.check_disk("SET", "ours", result)
        load.check_disk("SET-fsync", "ours", {**result, "disk_bytes": 90})
        with self.assertRaisesRegex(RuntimeError, "TMPDIR"):
            load.check_disk("SET-fsync", "ours", result)

    def test_a_turn_that_has_lost_its_connections_or_had_no_answer_has_errors(self):
        for throughput, lost, errors in [(9, 0, 0), (9, 50, 50), (0, 0, 1)]:
            report = collections.defaultdict(
                lambda: collections.defaultdict(int), seconds=[], throughput=throughput,
                errors=collections.defaultdict(int, connections_lost=lost))
            self.assertEqual(load.figures(report, [1], 0)["errors"], errors)
