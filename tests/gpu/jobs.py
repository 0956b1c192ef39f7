"""What the tests of a real card ask of their jobs."""

from __future__ import annotations

from pathlib import Path

from tests.support.images import run

PROGRAMS = Path(__file__).with_name("programs")
MIB = 1 << 20


def succeeded(job) -> str:
    assert job.wait(110).state == "succeeded", (job.tasks()[0].error, job.logs(stream="stderr"))
    return job.logs()


def wait_for_output(wait_until, job, text="ready"):
    wait_until(lambda: text in job.logs() or job.state not in ("queued", "assigned", "running"), timeout_s=120)
    assert text in job.logs(), (job.tasks()[0].error, job.logs(stream="stderr"))


def memory_by_pid() -> dict[int, int]:
    """Returns the MiB of each process, as nvidia-smi shows them."""
    lines = run("nvidia-smi", "--query-compute-apps=pid,used_memory", "--format=csv,noheader,nounits").splitlines()
    return {int(line.split(",")[0]): int(line.split(",")[1]) for line in lines}
