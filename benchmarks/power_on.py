"""The time from power-on to the first task, after a power cut of three machines that each have a master and an agent.

`python benchmarks/power_on.py [ROUNDS]` needs root. The machines are namespaces with a real systemd or cron
(chaos/workstation.py), so the time begins where firmware and kernel are done.
"""

from __future__ import annotations

import json
import statistics
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1]))

from chaos import requirements
from chaos.booting_lab import NEEDS, BootingLab, booting_lab
from chaos.waiting import wait_until

PATIENCE_S = 240.0


def measure(lab: BootingLab) -> dict[str, float]:
    """Returns the seconds until a job is taken, until it is done, and until the interrupted tasks run again."""
    with lab.client(PATIENCE_S) as client:
        wait_until(lambda: {h.state for h in client.hosts()} == {"up"}, within_s=PATIENCE_S, what="hosts", every_s=0.1)
        long = client.command(["sleep", "3600"], array=3)

        def run_as(attempt: int) -> bool:
            return sum(task.attempt >= attempt for task in long.tasks("running")) == 3

        wait_until(lambda: run_as(1), within_s=PATIENCE_S, what="tasks run", every_s=0.1)
        lab.cut_power()
        began = time.monotonic()
        for machine in lab.machines.values():
            machine.power_on()
        first = client.command(["true"])
        figures = {"job_taken_s": time.monotonic() - began}
        assert first.wait(PATIENCE_S).state == "succeeded"
        figures["first_task_s"] = time.monotonic() - began
        wait_until(lambda: run_as(2), within_s=PATIENCE_S, what="tasks run again", every_s=0.1)
        figures["interrupted_run_again_s"] = time.monotonic() - began
        long.cancel()
        long.wait(PATIENCE_S)
    return figures


def main(rounds: int) -> None:
    if reason := requirements.missing(*NEEDS):
        sys.exit(reason)
    for init in ("systemd", "cron"):
        with (
            tempfile.TemporaryDirectory() as directory,
            booting_lab(Path(directory), dict.fromkeys("abc", init)) as lab,
        ):
            lab.configure("a b c", "a b c")
            for name in lab.machines:
                lab.ask(name, "start")
            runs = [measure(lab) for _ in range(rounds)]
        medians = {key: round(statistics.median(run[key] for run in runs), 2) for key in runs[0]}
        print(json.dumps({"benchmark": "power_on", "init": init, **medians}), flush=True)


if __name__ == "__main__":
    main(int(sys.argv[1]) if sys.argv[1:] else 3)
