"""The checks that kill a daemon. Each first verifies that the cluster can survive that, and would restart it."""

from __future__ import annotations

import threading
import time
from concurrent.futures import ThreadPoolExecutor

from depalma.client.jobs.handles import JobHandle
from depalma.ctl.render.text_format import count
from depalma.ctl.selftest import checks
from depalma.ctl.selftest.context import Failed, Result, Selftest, only_task
from depalma.ctl.selftest.daemons import Daemons

_STAY = "exec sleep 86400"
BESIDE_FIRST = 42
#: A script that detects two attempts at once. The first attempt sleeps, and ignores SIGTERM so that a preempting job
#: does not end it at once. The next attempt exits with BESIDE_FIRST if it finds the first one still running.
TWO_ATTEMPTS = f"""\
if [ "$DEPALMA_ATTEMPT" = 1 ]; then trap "" TERM; export FIRST_OF="$SELFTEST"; {_STAY}; fi
if grep -qs "FIRST_OF=$SELFTEST" /proc/[0-9]*/environ; then exit {BESIDE_FIRST}; fi"""


def end_leader(test: Selftest, daemons: Daemons) -> Result:
    """Kills the leader during a stream of writes, and checks that no acknowledged write is lost or duplicated.

    If a host has a free slot, it also checks that a task there keeps running.
    """
    free = next(filter(test.has_room, test.working_hosts), None)
    try:
        if (size := len(test.client.masters())) < 3:
            raise Failed(f"with {count(size, 'master')} the cluster would stop; this needs three")
        checks.masters(test)
        witness = _running(test, test.submit("leader", _STAY, on_host=free)) if free else None
        leader = test.leader_of_all()
        daemons.check("master", leader)
        if test.leader_of_all() != leader:
            raise Failed(f"{leader} lost the lead by itself just now; see: depalmactl doctor")
    except Failed as error:
        raise Failed(f"nothing was ended: {error}") from error
    term = max(master.term for master in test.client.masters())
    ledger = test.submit("writes", "true", open=True, hold=True, arguments=["first"])
    enough = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(_write, ledger, enough)
        try:
            daemons.crash("master", leader)
            killed_at = time.monotonic()
            test.wait_for("an election", lambda: any(master.term > term for master in test.client.masters()))
        finally:
            enough.set()
        indexes, longest_s = writer.result()
    successor = test.leader_of_all()
    back_s = time.monotonic() - killed_at
    if (kept := [task.index for task in ledger.tasks()][1:]) != indexes:
        raise Failed(f"{len(indexes)} tasks were acknowledged for job {ledger.id}, but it has {len(kept)}")
    detail = f"killed {leader}, {successor} leads: {len(indexes)} writes kept, the slowest took {longest_s:.2f} s"
    if free and witness:
        test.wait_for(f"{free} to find the new leader", lambda: test.client.host(free).last_seen_s is not None)
        if (task := only_task(witness)).attempt != 1 or task.state not in ("running", "suspended"):
            raise Failed(f"task {task.id} did not keep running; see: depalmactl why {task.id}")
        detail += "; a task kept running"
    measured = {"writes": len(indexes), "slowest_write_s": longest_s, "back_s": back_s}
    return Result("ok", f"{detail}; {leader} was back after {back_s:.1f} s", measured)


def _write(ledger: JobHandle, enough: threading.Event) -> tuple[list[int], float]:
    """Adds tasks to an open job one by one until `enough` is set, and then one more.

    Returns their indexes, and the duration of the slowest write.
    """
    indexes, longest_s, is_last = [], 0.0, False
    while not is_last:
        is_last = enough.wait(0.01)
        began = time.monotonic()
        indexes.append(ledger.add(["next"]))
        longest_s = max(longest_s, time.monotonic() - began)
    return indexes, longest_s


def end_agent(test: Selftest, daemons: Daemons, host: str) -> Result:
    """Kills a host's agent, and checks that its task runs again, but never at the same time as its first attempt."""
    try:
        daemons.check("agent", host)
        slots = _require_only(test, host, own=0)
        # Taking all slots keeps other work away. Unlike a drain, that needs no undoing if this program is killed.
        # With survive_s=0 the command ends with its agent, so that the next agent does not adopt it.
        job = _running(test, test.submit("agent", TWO_ATTEMPTS, on_host=host, cpus=slots, survive_s=0.0))
        _require_only(test, host, own=1)
    except Failed as error:
        raise Failed(f"nothing was ended: {error}") from error
    daemons.crash("agent", host)
    killed_at = time.monotonic()
    test.wait_for(f"job {job.id} to be queued again", lambda: (t := only_task(job)).state != "running" or t.attempt > 1)
    requeued_s = time.monotonic() - killed_at
    test.wait_for(f"{host} to come back", lambda: test.client.host(host).state in ("up", "owner"))
    back_s = time.monotonic() - killed_at
    detail = f"killed the agent of {host}: its task was queued again after {requeued_s:.2f} s"
    detail += f", {_second_attempt(test, job, host)}; {host} was back after {back_s:.1f} s"
    return Result("ok", detail, {"requeued_s": requeued_s, "back_s": back_s})


def _second_attempt(test: Selftest, job: JobHandle, host: str) -> str:
    """Waits for the job's second attempt, and returns words for the report.

    Errors: Failed if the attempts overlapped.
    """

    def is_decided() -> bool:
        """Returns whether waiting can stop: the job has ended, or its task is queued behind other work on the host."""
        view, task = test.client.host(host), only_task(job)
        return job.view().finished_at is not None or (task.state == "queued" and view.running > 0)

    test.wait_for(f"job {job.id} to run again", is_decided)
    task = only_task(job)
    if job.view().finished_at is None:
        return "behind other work"
    if task.exit_code == BESIDE_FIRST:
        raise Failed(f"task {task.id} ran twice at once on {host}")
    if task.state != "succeeded":
        raise Failed(f"task {task.id} ended as {task.state}; see: depalmactl why {task.id}")
    return "and never ran twice at once"


def _require_only(test: Selftest, host: str, *, own: int) -> int:
    """Returns the host's number of slots. Errors: Failed, unless the host is up and runs exactly `own` tasks."""
    view = test.client.host(host)
    if view.state != "up" or view.running != own:
        how = "runs other work" if view.state == "up" else f"is in the state {view.state}"
        raise Failed(f"{host} {how}; name a host that is up and idle")
    return view.slots


def _running(test: Selftest, job: JobHandle) -> JobHandle:
    """Waits until the job's only task runs, and returns the job."""
    test.wait_for(f"job {job.id} to start", lambda: only_task(job).state == "running")
    return job
