"""Whole programs: how they begin, fork, are interrupted and end."""

from __future__ import annotations

import signal
import subprocess
import sys
import textwrap
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from depalma import Client
from tests.system.one_master import small_cluster  # noqa: F401

Start = Callable[[str], Any]


@pytest.fixture
def start(environment: dict[str, str], tmp_path: Path) -> Iterator[Start]:
    started: list[subprocess.Popen[str]] = []

    def program(text: str) -> subprocess.Popen[str]:
        command = [sys.executable, "-u", "-W", "ignore::DeprecationWarning", "-c", textwrap.dedent(text)]
        pipe = subprocess.PIPE
        started.append(subprocess.Popen(command, env=environment, cwd=tmp_path, stdout=pipe, stderr=pipe, text=True))
        return started[-1]

    yield program
    for process in started:
        with process:
            process.kill()


def output(process: subprocess.Popen[str]) -> str:
    out, err = process.communicate(timeout=100)
    assert (process.returncode, [line for line in err.splitlines() if "depalma: waiting" not in line]) == (0, []), err
    return out


def test_a_program_that_ends_waits_for_its_calls_and_says_so(start: Start, client: Client, wait_until: Any) -> None:
    program = start("""
        import atexit, depalma
        futures = [ex.submit(abs, n) for ex in [depalma.Executor(name="ending", hold=True)] for n in range(1500)]
        atexit.register(lambda: print(sum(future.done() for future in futures)))
    """)
    assert "waiting for 1,500 calls" in program.stderr.readline()
    (view,) = wait_until(lambda: client.jobs(name="ending"))
    client.release(view.id)
    assert output(program) == "1500\n"
    assert client.job(view.id).wait(60).state == "succeeded"


@pytest.mark.parametrize("waiting", ["with ex: say(); future.result()", "with ex: say()", "say(); future.result()", ""])
def test_ctrl_c_ends_the_program_and_its_calls(start: Start, client: Client, waiting: str, wait_until: Any) -> None:
    program = start(f"""
        import sys, time, depalma
        ex = depalma.Executor()
        future, *_ = [ex.submit(time.sleep, 600) for _ in range(200)]
        ex.flush()
        print(ex.job_id)
        def say(): print("waiting", file=sys.stderr)
        {waiting}
    """)
    job = client.job(int(program.stdout.readline()))
    assert "waiting" in program.stderr.readline()
    program.send_signal(signal.SIGINT)
    program.wait(60)
    assert job.wait(60).view().tasks.cancelled == 200


@pytest.mark.parametrize("waiting", ["with ex: future.result()", "ex.shutdown()", "future.result()", ""])
def test_ctrl_c_also_in_the_moment_in_which_a_wait_lets_its_lock_go(start: Start, client: Client, waiting: str) -> None:
    program = start(f"""
        import sys, depalma
        ex = depalma.Executor(hold=True)
        future = ex.submit(abs, 1)
        ex.flush()
        print(ex.job_id)
        def ctrl_c(frame, event, function):
            if event == "c_return" and "_release_save" in (frame.f_code.co_name, function.__name__):
                raise KeyboardInterrupt
        sys.setprofile(ctrl_c)
        {waiting}
    """)
    job = client.job(int(program.stdout.readline()))
    assert not any("waiting for" in line for line in program.stderr)
    assert job.wait(60).state == "cancelled"


def test_threads_may_be_the_first_to_use_different_names(start: Start) -> None:
    """Without a lock, their imports cross in one program of three."""
    for _ in range(10):
        program = start("""
            import depalma, sys, threading
            sys.setswitchinterval(1e-5)
            barrier = threading.Barrier(8)
            for name in ["Executor", "Client"] * 4:
                threading.Thread(target=lambda name=name: (barrier.wait(), getattr(depalma, name))).start()
        """)
        assert output(program) == ""


def test_the_first_calls_come_from_many_threads_and_forks_meanwhile_work(start: Start) -> None:
    program = start("""
        import multiprocessing, sys, threading, time
        sys.setswitchinterval(1e-5)
        barrier, values = threading.Barrier(8), []
        def first(n):
            barrier.wait()
            import depalma
            with (depalma.Executor if n % 2 else depalma.Client)() as made:
                values.append(made.submit(lambda: n).result())
        threads = [threading.Thread(target=first, args=(n,)) for n in range(8)]
        [thread.start() for thread in threads], [thread.join() for thread in threads]
        print(sum(values))
        sys.setswitchinterval(5e-3)

        from depalma import Client, DepalmaError
        client = Client()
        ex = client.executor()
        job, pending = client.map(abs, [-1], hold=True), ex.submit(time.sleep, 600)
        busy = ex.map(abs, range(300))
        def child():
            job.release()
            print(*job.results(), ex.submit(abs, -2).result(), client.submit(abs, -3).result(), pending.cancel())
            try:
                pending.result()
            except DepalmaError as error:
                print("forked" in str(error))
            ex.submit(abs, -4).add_done_callback(lambda future: print(future.result()))
        process = multiprocessing.get_context("fork").Process(target=child)
        process.start(), process.join()
        print(pending.cancel(), sum(busy))
    """)
    assert output(program) == "28\n1 2 3 False\nTrue\n4\nTrue 44850\n"


@pytest.mark.parametrize("before", ["", "import threading", "import depalma; depalma.Executor().submit(abs, 1)"])
def test_an_atexit_handler_can_do_everything(start: Start, before: str, client: Client) -> None:
    program = start(f"""
        import atexit
        @atexit.register
        def last():
            from depalma import Client
            client = Client()
            print(len(client.submit(lambda: bytes(50_000)).result()), *client.map(abs, [-1]).results())
            with client.executor() as ex:
                print(*ex.map(abs, [-2, -3]))
            client.executor(name="last{len(before)}").map(abs, range(5))
        {before}
    """)
    assert output(program) == "50000 1\n2 3\n"
    assert [view.tasks.total for view in client.jobs(name=f"last{len(before)}")] == [5]


def test_an_atexit_handler_may_leave_direct_calls_pending(start: Start) -> None:
    program = start("""
        import atexit
        @atexit.register
        def last():
            from depalma import Client
            Client().executor(durable=False).submit(print, "late")
    """)
    assert output(program) == "late\n"
