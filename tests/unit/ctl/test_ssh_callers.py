"""What the proxy of ssh reads from the command lines of scp and ssh."""

from __future__ import annotations

import pytest

from depalma.ctl.commands.sessions.ssh import asks_for_agent, scp_place
from depalma.model.protocols.ssh import SCP_IN_BOTH, SCP_IN_HOME, SCP_IN_TASK


@pytest.mark.parametrize(
    ("line", "place"),
    [
        ("f 4.depalma:~", SCP_IN_HOME),
        ("-r ann@4.depalma:~/a 4.depalma:/b .", SCP_IN_HOME),
        ("f scp://ann@4.depalma:22/%7E/a", SCP_IN_HOME),
        ("14.depalma:~/a 4.depalma:", SCP_IN_TASK),
        ("~/f 4.depalma:./~/a", SCP_IN_TASK),
        ("4.depalma:~/a 4.depalma:b", SCP_IN_BOTH),
        ("./4.depalma:~/a 4.depalma:/b", ""),
    ],
)
def test_the_place_of_the_paths_on_one_host(line: str, place: str) -> None:
    assert scp_place(line.split(), "4.depalma") == place


@pytest.mark.parametrize("line", ["-A host", "-tA host ls", "host -A", "-oForwardAgent=yes host"])
def test_an_agent_is_asked_for(line: str) -> None:
    assert asks_for_agent(line.split())


@pytest.mark.parametrize("line", ["", "host ls -A", "-lA host", "-oForwardAgent=no host", "--new host"])
def test_no_agent_is_asked_for(line: str) -> None:
    assert not asks_for_agent(line.split())
