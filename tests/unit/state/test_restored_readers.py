"""A restore takes its users from the newest backup, and the jobs' readers from the chosen one."""

import copy

from depalma.master.backup.access import access_of, impose
from depalma.master.state import commands as c
from tests.unit.state.kind_examples import DIGEST


def test_whoever_has_got_a_readers_name_since_reads_nothing(bench):
    def add(name: str, token: str) -> None:
        bench.ok(c.AddUser("", name, "user", (), token * 12, DIGEST, bench.now + 9000, bench.tick()))

    add("bob", "a")
    add("cy", "b")
    add("dee", "c")
    job = bench.submit(readers=("bob", "cy", "dee"))
    restored = copy.deepcopy(bench.state)
    bench.ok(c.RemoveUser("", "cy", bench.tick()))
    bench.ok(c.RemoveUser("", "dee", bench.tick()))
    add("cy", "d")

    impose(access_of(bench.state), restored)

    assert restored.jobs[job.id].spec.readers == ("bob",)
