"""F22: files of an older release, and a command that one master does not know."""

from __future__ import annotations

import json
import shutil
import time
from pathlib import Path

import depalma
from chaos.scenarios.crash import rejoined
from chaos.scenarios.registry import scenario
from chaos.trial import Trial
from chaos.variants import NEWER
from chaos.waiting import wait_until
from depalma.client.http.transport import Request
from depalma.model import FINAL_STATES

#: journals and snapshots that earlier releases wrote
KEPT = Path(depalma.__file__).parents[1] / "tests" / "data"
OLDER = "m3"


@scenario("F22", "files of an older release; a command that one master does not know", short={"seconds": 2.0},
          whole={"seconds": 20.0}, needs=("tests/data",), agents=0,
          settings={"snapshot_every_entries": 2000})  # fmt: skip
def upgrade(trial: Trial, seconds: float) -> None:
    """The masters start on files of the oldest format; two of them know a command that the third one does not.

    They work together, whichever leads, until the new command is used. Then the older one must stop and say why; after
    its upgrade it catches up. (There are no agents, since the code that the old files refer to is missing.)
    """
    expected = _begin_on_old_files(trial)
    _all_is_there(trial, expected)
    trial.run_for(seconds)
    _let_it_lead(trial, OLDER)
    trial.run_for(seconds)
    _use_the_new_kind(trial)
    trial.cluster.environ[OLDER] = _newer(trial, OLDER)
    trial.cluster.start(OLDER)
    rejoined(trial, OLDER)
    trial.run_for(seconds)


def _newer(trial: Trial, name: str) -> dict[str, str]:
    return {NEWER: str(trial.directory / f"request-{name}")}


def _begin_on_old_files(trial: Trial) -> dict[str, dict[str, str]]:
    """Starts the masters on old files; returns the states of all tasks in these files by job."""
    oldest = min(KEPT.glob("consensus-*"))
    for name in trial.cluster.masters:
        shutil.copytree(oldest / "m1", trial.cluster.raft_directory(name))
        if name != OLDER:
            trial.cluster.environ[name] = _newer(trial, name)
    trial.note(f"files of {oldest.name}")
    tasks: dict[str, dict[str, str]] = json.loads((oldest / "expected.json").read_text())["tasks"]
    trial.foreign.update(map(int, tasks))
    trial.begin()
    return tasks


def _all_is_there(trial: Trial, expected: dict[str, dict[str, str]]) -> None:
    """Checks that all old tasks exist, and ended ones have the same state. Then cancels them: their hosts do not
    exist."""
    with trial.cluster.client() as client:
        for number, tasks in expected.items():
            answer = client.request(Request("GET", f"/v1/jobs/{number}/tasks"), deadline_s=10.0)
            now = {str(task["index"]): task["state"] for task in answer.json()["tasks"]}
            lost = [index for index in tasks if index not in now]
            other = [index for index, state in tasks.items() if state in FINAL_STATES and now.get(index) != state]
            trial.none_of("tasks of the old files that are missing", len(lost), f"job {number} lost tasks {lost}")
            trial.none_of("ends that changed", len(other), f"job {number}: {other} ended otherwise than before")
            client.cancel(int(number))


def _let_it_lead(trial: Trial, name: str) -> None:
    """Kills leaders until this master leads."""
    for _ in range(20):
        leader = trial.cluster.leader()
        if leader == name:
            trial.note(f"{name}, of the older release, led")
            return
        killed_s = time.monotonic()
        trial.cluster.kill(leader)
        trial.failover(killed_s, not_by=leader)
        trial.cluster.start(leader)
        rejoined(trial, leader)
    trial.require(False, f"{name} was never elected")


def _use_the_new_kind(trial: Trial) -> None:
    """Makes a newer leader propose the new command, which no real master would do."""
    if trial.cluster.leader() == OLDER:
        trial.cluster.kill(OLDER)
        trial.cluster.leader(among=[name for name in trial.cluster.masters if name != OLDER])
        trial.cluster.start(OLDER)
        rejoined(trial, OLDER)
    (trial.directory / f"request-{trial.cluster.leader()}").touch()
    used_s = time.monotonic()
    wait_until(lambda: not trial.cluster.running(OLDER), within_s=60, what=f"{OLDER} stops at the new kind")
    code, words = trial.cluster.daemons[OLDER].exit_code, trial.cluster.daemons[OLDER].last_lines(5)
    trial.require(code == 1, f"{OLDER} ended with {code} at the new kind, not with 1")
    named = "chaos.later" in words and "upgrade" in words
    trial.require(named, f"{OLDER} does not say which kind it does not know, and to upgrade:\n{words}")
    trial.acknowledged_again(used_s, 1.0)
