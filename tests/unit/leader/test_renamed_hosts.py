"""A second name on one machine: a new name, or a second agent on purpose."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from depalma.common.config import HostConfig
from depalma.master.leader.renamed_hosts import doubled
from depalma.master.state import commands as c
from depalma.model.machines.hosts import HostIdentity
from tests.unit.leader.test_admission import HELLO, one_is_up

HERE = HostIdentity("machine", "home")


@pytest.mark.parametrize(
    ("identity", "listed", "slots", "old_runs", "replaced"),
    [
        pytest.param(HERE, ["new"], 4, True, True, id="renamed in the file"),
        pytest.param(HERE, [], 0, False, True, id="installed anew"),
        pytest.param(replace(HERE, joined=True), ["h1"], 0, True, True, id="invited as well"),
        pytest.param(HERE, ["h1", "new"], 0, False, False, id="both in the file"),
        pytest.param(HERE, [], 2, False, False, id="divided"),
        pytest.param(HERE, [], 0, True, False, id="started beside it"),
        pytest.param(HostIdentity("machine", "other"), ["new"], 0, False, False, id="a directory of its own"),
        pytest.param(HostIdentity(), ["new"], 0, False, False, id="an older agent"),
    ],
)
async def test_a_second_name(
    identity: HostIdentity, listed: list[str], slots: int, old_runs: bool, replaced: bool
) -> None:
    leader, sessions = await one_is_up([100.0], connected=False)
    leader.config = replace(leader.config, hosts=tuple(HostConfig(name=name) for name in listed))
    await leader.execute(c.HostUp("h1", "i1", replace(HELLO.facts, identity=HERE), 1.0))
    await leader.execute(c.SetOwner("", "h1", {"idle_s": 60.0}, 1.0))
    await leader.execute(c.DrainHost("", "h1", None, 1.0, "fan"))
    if not old_runs:
        await leader.execute(c.HostLost("h1", "i1", "stopped", 1.0))
    await leader.execute(c.AddHost("", "new", (), {}, 0, slots, 0, 1.0))

    await sessions._admission.admit(replace(HELLO, host="new", facts=replace(HELLO.facts, identity=identity)))

    hosts = leader.state.hosts
    assert list(hosts) == (["new"] if replaced else ["h1", "new"])
    assert (hosts["new"].owner_policy.idle_s == 60.0) == (hosts["new"].drain is not None) == replaced
    assert doubled(hosts.values()) == ([["h1", "new"]] if old_runs and not replaced else [])
