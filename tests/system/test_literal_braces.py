"""A variable with `{}` is refused in a map, and arrives as it is with literal braces."""

from __future__ import annotations

from pathlib import Path

import pytest

from depalma import Client
from depalma.errors import Rejected
from tests.system.conftest import Ctl
from tests.system.one_master import cluster_of_two_hosts  # noqa: F401

pytestmark = pytest.mark.long
VALUE = '{"opt": {}, "n": {1}}'
GRAPH = f"""
env: {{J: '{VALUE}'}}
jobs:
  first: {{arguments: [a], command: 'echo {{}} "$J"'}}
  second: {{after-each: first, command: 'echo {{}} "$J"'}}
"""


def test_on_the_command_line(ctl: Ctl) -> None:
    mapped = ("--name", "m", "--wait", "--env", f"J={VALUE}", 'echo "$J"', ":::", "a")
    follower = ("--name", "f", "--wait", "--after-each", "m", "--env", f"J={VALUE}", 'echo {} "$J"')
    for command, words, printed in (("map", mapped, f"{VALUE} a\n"), ("submit", follower, f"a {VALUE}\n")):
        assert "'SEED={} program'; with --literal-braces" in ctl(command, *words, code=None).stderr
        ctl(command, "--literal-braces", *words)
        ctl("submit", "--wait", "--like", words[1])
        assert ctl("logs", "last").stdout == printed


def test_in_a_graph(ctl: Ctl, tmp_path: Path) -> None:
    (tmp_path / "graph.yaml").write_text(GRAPH)
    assert "first: --env: {} is not replaced" in ctl("submit", "-f", "graph.yaml", code=None).stderr

    (tmp_path / "graph.yaml").write_text(f"literal-braces: true{GRAPH}")
    ctl("submit", "-f", "graph.yaml", "--wait")

    assert [ctl("logs", step).stdout for step in ("first", "second")] == [f"a {VALUE}\n"] * 2


@pytest.mark.parametrize("source", [{"arguments": ["a"]}, {"open": True}])
def test_in_python(client: Client, source: dict[str, object]) -> None:
    words, options = ["sh", "-c", 'echo "$0 $J"'], {"env": {"J": VALUE}, **source}
    with pytest.raises(Rejected, match="is not replaced in a variable"):
        client.command(words, **options)

    job = client.command(words, literal_braces=True, **options)
    if "open" in source:
        job.add(["a"])
        job.close()

    assert job.wait(60).logs(job.tasks()[-1].index) == f"a {VALUE}\n"
