"""F23: a host is disconnected while it downloads new code.

tests/system/test_code_log.py tests code synchronisation with killed agents, flipped bytes and lags; it needs no root.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from chaos.scenarios.agents import SETTINGS, submit
from chaos.scenarios.registry import scenario
from chaos.trial import Trial
from chaos.waiting import wait_until
from depalma.client.client import Client
from depalma.model import CodeView
from depalma.model.data.manifests import CHUNKED_FROM_BYTES

HOST = "h1"
#: An archive that travels in one piece. Larger ones travel in chunks, as tests/chaos/test_chaos_blobs.py tests them.
ARCHIVE_BYTES = CHUNKED_FROM_BYTES - 32 * 1024
#: slow enough that the transfer takes some seconds, and can be cut after a third
LINE_BITS_PER_S = 1_000_000
#: longer than the lease, and than an agent's timeout for the next bytes of a transfer (10 s)
CUT_S = 12.0
AGREE_S = 30.0
#: limits for data that is sent again because it was not on disk yet, and for the overhead of the protocols
TWICE_BYTES = 192 * 1024
WRAPPING = 1.15


class Cut(NamedTuple):
    """A way to disconnect the host; `elsewhere`: it still reaches other masters, which have the archive too."""

    what: str
    masters: Callable[[Trial], list[str]]
    elsewhere: bool


CUTS = (
    Cut("from all masters", lambda trial: trial.cluster.masters, False),
    Cut("from the leader, which it copies from", lambda trial: [trial.cluster.leader()], True),
)


@scenario("F23", "disconnect a host during a code transfer", short={"times": 2}, whole={"times": 10},
          needs=("tc",), load={"work": None},  # other tasks would add to the bytes that the host receives
          settings={**SETTINGS, "code_lag_s": 1.0, "code_kick_s": 60.0})  # fmt: skip
def cut_transfer(trial: Trial, times: int) -> None:
    """After the reconnection the transfer must continue where it stopped, and the host end with the leader's code. No
    task that needs the new code may run there before."""
    trial.begin()
    trial.network.throttle(HOST, LINE_BITS_PER_S)
    package = trial.directory / "pkg"
    package.mkdir()
    with trial.cluster.client() as client:
        for number in range(times):
            (package / "data.bin").write_bytes(trial.random.randbytes(ARCHIVE_BYTES))
            _cut_once(trial, client, CUTS[number % len(CUTS)], package)
    trial.network.unthrottle(HOST)


def _cut_once(trial: Trial, client: Client, cut: Cut, package: Path) -> None:
    index = client.add_code(package, timeout_s=0.0).index
    code = client.code()[-1]
    assert code.index == index
    part = trial.cluster.folder(HOST) / "code" / f"archive-{code.digest}.part"
    wait_until(lambda: _size(part) > ARCHIVE_BYTES / 3, within_s=20, what="a third of the archive is there")
    trial.network.cut(HOST, cut.masters(trial))
    cut_s, here_bytes, received_bytes = time.monotonic(), _size(part), trial.network.received_bytes(HOST)
    trial.require(
        0 < here_bytes < 0.9 * code.size, f"the cut was not in the middle: {here_bytes} of {code.size} bytes were there"
    )
    needing = submit(trial, client, f"needs-{index}", ["sh", "-c", "wc -c < $DEPALMA_CODE_DIR/pkg/data.bin"],
                     on_host=HOST)  # fmt: skip
    if cut.elsewhere:
        wait_until(lambda: _has(trial, code), within_s=AGREE_S * trial.slack, what=f"{HOST} has it from elsewhere")
    else:
        trial.run_for(CUT_S - (time.monotonic() - cut_s))
        trial.require(not _has(trial, code), "the archive is complete behind a cut")
    states = [task.state for task in needing.tasks()]
    trial.require(states == ["queued"], f"a task that needs the new code is {states} on a host that is cut off")
    trial.network.heal()
    healed_s = time.monotonic()
    wait_until(
        lambda: _agrees(trial, client, code), within_s=AGREE_S * trial.slack + 10, what=f"{HOST} has the leader's tree"
    )
    trial.expect("the leader's tree after the heal", time.monotonic() - healed_s, AGREE_S, about=cut.what)
    came_bytes = trial.network.received_bytes(HOST) - received_bytes
    trial.note(f"cut {cut.what}: {here_bytes:,} of {code.size:,} bytes were there, {came_bytes:,} came after the cut")
    trial.require(
        came_bytes <= (code.size - here_bytes) * WRAPPING + TWICE_BYTES,
        f"{came_bytes} bytes came after the cut: the transfer began again",
    )
    task = needing.wait(20).tasks()[0]
    trial.require(
        (task.state, task.host, task.code_index) == ("succeeded", HOST, index), f"{needing.id} ended as {task}"
    )


def _size(file: Path) -> int:
    try:
        return file.stat().st_size
    except FileNotFoundError:
        return 0


def _has(trial: Trial, code: CodeView) -> bool:
    """Returns whether the host has the files of the entry."""
    tree = trial.cluster.folder(HOST) / "code" / "trees" / str(code.index) / "pkg" / "data.bin"
    return _size(tree) == ARCHIVE_BYTES


def _agrees(trial: Trial, client: Client, code: CodeView) -> bool:
    """Returns whether the host is up and has signed for the leader's code."""
    hosts = client.get("/v1/code/status")["hosts"]
    told = [(host["lag"], host["signature"], host["state"]) for host in hosts if host["host"] == HOST]
    return told == [(0, "valid", "up")] and _has(trial, code)
