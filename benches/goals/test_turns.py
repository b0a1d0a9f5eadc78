"""That turns neither meet the rewrites of redis-server's log in step, nor hide them.

No server runs: the load and what servers tell are stood in for.
"""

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
                                 measure_filled=mock.DEFAULT) as stand_ins:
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
