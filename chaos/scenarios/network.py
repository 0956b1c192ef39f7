"""F9 and F13: the leader is disconnected or frozen while clients keep reading from it."""

from __future__ import annotations

import signal
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

import msgspec

from chaos.load import Caller
from chaos.scenarios.crash import rejoined
from chaos.scenarios.registry import scenario
from chaos.trial import Trial
from depalma.model import JobView
from tests.support.job_model import KnownJob, seen

#: limit for the next acknowledged write
SILENT_P99_S = 1.5
#: a leader without a majority answers no linearizable read after this time
FALLBACK_S = 2.0
#: timeout of a read, short enough for many reads during a fault
READ_S = 0.2
READERS = 6
_view = msgspec.json.Decoder(JobView)


class Reader:
    """Reads one job from one master as fast as possible, on that master's own machine.

    Meanwhile another client changes the job through the other masters. All reads are in the history, where an old value
    is a contradiction.
    """

    def __init__(self, trial: Trial, master: str, job: KnownJob) -> None:
        self._trial = trial
        self._master = master
        self._job = job
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, name="chaos-reader")
        #: the start and end time of each answered read
        self.answers: list[tuple[float, float]] = []
        self.asked = 0

    def _run(self) -> None:
        with self._trial.network.visiting(self._master):
            while not self._stopping.is_set():
                self._read()

    def _read(self) -> None:
        history = self._trial.history
        operation = history.invoke(f"reader-{self._master}", "read", self._job.key)
        self.asked += 1
        status, body = self._trial.cluster.get(self._master, f"/v1/jobs/{self._job.id}", timeout_s=READ_S)
        if status == 200:
            history.complete(operation, seen(_view.decode(body)), master=self._master)
            self.answers.append((operation.invoked_s, operation.returned_s))
        else:
            self._stopping.wait(0.002)

    def answered_between(self, begin_s: float, end_s: float) -> int:
        """Returns the number of reads that began and ended in this time."""
        return sum(begin_s <= asked and answered <= end_s for asked, answered in self.answers)


@contextmanager
def watched(trial: Trial, master: str) -> Iterator[list[Reader]]:
    """Runs readers on this master, for jobs that a client changes through the current leader."""
    with trial.cluster.client(deadline_s=10.0) as client:
        caller = Caller("writer", client, trial.history, 10.0)
        readers, stopping = [], threading.Event()
        number = len(trial.report.notes)
        jobs = []
        for i in range(READERS):
            job_id = caller.submit(f"watched-{master}-{number}-{i}", None)
            assert job_id is not None, "the jobs to watch could not be submitted"
            jobs.append(KnownJob(f"watched-{master}-{number}-{i}", job_id, False))
        readers = [Reader(trial, master, job) for job in jobs]

        def write() -> None:
            while not stopping.wait(0.05):
                for job in jobs:
                    caller.add(job)

        writer = threading.Thread(target=write, name="chaos-writer")
        for thread in (writer, *(reader._thread for reader in readers)):
            thread.start()
        try:
            yield readers
        finally:
            stopping.set()
            for reader in readers:
                reader._stopping.set()
            for thread in (writer, *(reader._thread for reader in readers)):
                thread.join()


@scenario("F9", "disconnect the leader", short={"times": 1, "cut_s": 6.0, "reads": 100},
          whole={"times": 3, "cut_s": 30.0, "reads": 1000})  # fmt: skip
def cut_leader_off(trial: Trial, times: int, cut_s: float, reads: int) -> None:
    """The leader reaches no other master for a while, and clients on its side keep reading from it.

    A read of an old value contradicts the history (I7).
    """
    trial.begin()
    asked = answered = 0
    for _ in range(times):
        old = trial.cluster.leader()
        with watched(trial, old) as readers:
            trial.run_for(0.5)
            cut_at_s = time.monotonic()
            trial.network.cut(old, trial.cluster.masters)
            apart_s = time.monotonic()  # on a busy machine the rules take a while
            trial.failover(cut_at_s, not_by=old)
            trial.run_for(cut_s - (time.monotonic() - cut_at_s))
            healed_s = time.monotonic()
            trial.network.heal()
            took_s = rejoined(trial, old)
            trial.expect("caught up after the heal", took_s, 5.0)
        late = sum(reader.answered_between(apart_s + FALLBACK_S, healed_s) for reader in readers)
        asked += sum(reader.asked for reader in readers)
        answered += sum(len(reader.answers) for reader in readers)
        otherwise = f"the old leader answered {late} linearizable reads later than {FALLBACK_S:g} s"
        trial.none_of(f"reads answered by the old leader later than {FALLBACK_S:g} s", late, otherwise)
    trial.note(f"{answered} of {asked} reads were answered by the leader that was cut off, none with an old value")
    trial.expect_many("reads asked of the leader that was cut off", asked, reads)
    trial.expect_failovers(p99_s=SILENT_P99_S)


@scenario("F13", "freeze the leader (SIGSTOP)", short={"times": 2, "stop_s": 3.0, "reads": 100},
          whole={"times": 20, "stop_s": 6.0, "reads": 1000})  # fmt: skip
def freeze_leader(trial: Trial, times: int, stop_s: float, reads: int) -> None:
    """The frozen leader is replaced, then continues as if no time had passed, with requests in its sockets."""
    trial.begin()
    asked = answered = 0
    for _ in range(times):
        old = trial.cluster.leader()
        with watched(trial, old) as readers:
            trial.run_for(0.5)
            stopped_s = time.monotonic()
            trial.cluster.signal(signal.SIGSTOP, old)
            trial.failover(stopped_s, not_by=old)
            trial.run_for(stop_s - (time.monotonic() - stopped_s))
            trial.cluster.signal(signal.SIGCONT, old)
            rejoined(trial, old)
            trial.run_for(0.5)
        asked += sum(reader.asked for reader in readers)
        answered += sum(len(reader.answers) for reader in readers)
    trial.note(f"{answered} of {asked} reads were answered by the leader that was frozen, none with an old value")
    trial.expect_many("reads asked of the leader that was frozen", asked, reads)
    trial.expect_failovers(p99_s=SILENT_P99_S)
