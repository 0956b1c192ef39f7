"""What one client does all the time while a cluster is upgraded below it. A program, so that it runs with any release:

    python steady_load.py MARKS

It goes on until its stdin ends, then waits for all that it has submitted, and prints what was acknowledged as JSON.
The size of the file MARKS.rounds is the number of rounds that it has submitted.
Everything that it calls is documented, as the client of the previous release must know it.
"""

from __future__ import annotations

import json
import os
import sys
import threading
from concurrent.futures import Future
from pathlib import Path
from typing import Any

import depalma
from depalma import Client

#: A task says when it begins and ends, with the attempt that it is: one write each, so lines stay whole.
SCRIPT = """say() { echo "$1 $DEPALMA_JOB_ID.$DEPALMA_TASK_INDEX $DEPALMA_ATTEMPT" >>"$0"; }
say begin; sleep 0.05; say end"""
PAUSE_S = 0.5


def double(marks: str, number: int) -> int:
    """Doubles a number, and says so."""
    task = "{DEPALMA_JOB_ID}.{DEPALMA_TASK_INDEX} {DEPALMA_ATTEMPT}\n".format_map(os.environ)
    for word in ("begin", "end"):
        with open(marks, "a") as file:
            file.write(f"{word} {task}")
    return 2 * number


class Load:
    """Three kinds of work, again and again; `jobs` are the acknowledged ones by name; no name comes twice."""

    def __init__(self, client: Client, marks: str) -> None:
        self.client = client
        self.marks = marks
        self.jobs: dict[str, int] = {}
        self.keyed: dict[str, int] = {}
        self.maps: list[tuple[int, Any]] = []
        self.calls: list[tuple[int, Future[int]]] = []

    def round(self, number: int, executor: Any) -> None:
        """Submits a command under a key of its own, a map of a function, and two calls to the open job."""
        key = f"command-{number}"
        self.jobs[key] = self.keyed[key] = self.submit(key)
        marks = self.marks
        name = f"map-{number}"
        job = self.client.map(lambda item: double(marks, item), [number, number + 1], name=name)
        self.jobs[name] = job.id
        self.maps.append((number, job))
        self.calls += [(item, executor.submit(double, marks, item)) for item in (number, number + 1)]

    def submit(self, key: str) -> int:
        """Submits the command of this key, for the first time or again."""
        body = {"kind": "command", "argv": ["/bin/sh", "-c", SCRIPT, self.marks], "name": key}
        return int(self.client.post("/v1/jobs", body, key=key)["id"])

    def wrong(self) -> list[str]:
        """Returns which results are not what they should be, and which keys were not remembered. Waits for all."""
        found = [f"call of {item} gave {call.result(60)}" for item, call in self.calls if call.result(60) != 2 * item]
        for number, job in self.maps:
            results = list(job.results())
            if results != [2 * number, 2 * number + 2]:
                found.append(f"job {job.id} of {number} gave {results}")
        for key, first in self.keyed.items():
            again = self.submit(key)
            if again != first:
                found.append(f"{key} was job {first}, and is job {again} when it is sent again")
        return found


def main(marks: str) -> None:
    """Works until stdin ends."""
    over = threading.Event()
    threading.Thread(target=lambda: (sys.stdin.read(), over.set()), daemon=True).start()
    with Client() as client:
        load = Load(client, marks)
        with client.executor(name="open") as executor:
            rounds = 0
            while not over.wait(PAUSE_S):
                load.round(rounds, executor)
                rounds += 1
                with open(f"{marks}.rounds", "a") as file:
                    file.write(".")
                if rounds == 1:
                    print("begun", flush=True)  # noqa: T201
            load.jobs["open"] = executor.job_id
        print(  # noqa: T201
            json.dumps(
                {
                    "package": str(Path(depalma.__file__).parent),
                    "rounds": rounds,
                    "jobs": load.jobs,
                    "wrong": load.wrong(),
                }
            )
        )


if __name__ == "__main__":
    main(*sys.argv[1:])
