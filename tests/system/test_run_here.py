"""`run_here` runs a stored call in the caller's process, from programs as users write them."""

from __future__ import annotations

import asyncio
import os
import pty
import select
import subprocess
import sys
import textwrap
from collections.abc import Callable
from operator import add, truediv
from pathlib import Path
from typing import Any

import pytest

import depalma
from depalma import AsyncClient, Client, DepalmaError, HostMismatch, LocalCluster, Rejected
from depalma.client import functions
from tests.system.one_master import small_cluster  # noqa: F401

Run = Callable[..., str]
HEAD = "import os, sys, traceback, depalma, pytest\nclient = depalma.Client()\n"


@pytest.fixture
def run(environment: dict[str, str], tmp_path: Path) -> Run:
    """Runs a script in a directory of its own, and returns what it has printed."""

    def run(script: str, directory: str = "first", **modules: str) -> str:
        (folder := tmp_path / directory).mkdir(exist_ok=True)
        for name, text in {"main": HEAD + textwrap.dedent(script), **modules}.items():
            (folder / f"{name}.py").write_text(text)
        command = [sys.executable, "-B", "main.py"]
        done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, timeout=100)
        assert (done.returncode, done.stderr) == (0, ""), done.stdout + done.stderr
        return done.stdout

    return run


def test_the_call_has_what_was_submitted_and_the_session_keeps_its_own(run: Run) -> None:
    run(
        """
        import dataclasses, linecache, pickle, helpers
        factor, seen = 2, []

        class Quota(Exception): pass

        @dataclasses.dataclass
        class Box:
            size: int
            limit = 10
            def grown(self): return Box(self.size * factor + helpers.OFFSET)

        def work(box):
            seen.append(box)
            Box.limit -= 1
            depalma.report(size=box.size)
            if not depalma.should_stop() and "DEPALMA_HOST" not in os.environ: depalma.checkpoint()
            if box.size > Box.limit: raise Quota(factor, len(seen), Box.limit)
            if box.size < 0: helpers.refuse()
            return pickle.loads(pickle.dumps(box.grown()))

        futures = [client.submit(work, Box(size)) for size in (1, 20, -1)]
        [future.exception() for future in futures]
        factor, Box.limit, helpers.OFFSET = 3, 100, 7
        open("helpers.py", "w").write("OFFSET = 5\\n\\n\\n")
        def state(): return sys.modules["__main__"], sys.modules["helpers"], sys.path + sys.meta_path, {**vars(Box)}
        before = state()
        for _ in range(2):
            assert futures[0].run_here() == Box(3)
            with pytest.raises(Quota, match=r"2, 1, 9") as caught: futures[1].run_here()
            frame = traceback.extract_tb(caught.tb)[-1]
            assert (frame.filename, frame.line[:11]) == (__file__, "if box.size")
            with pytest.raises(helpers.Refused) as caught: futures[2].run_here()
            frame = traceback.extract_tb(caught.tb)[-1]
            assert frame.filename == f"<{helpers.__file__} as sent for task {futures[2].task_id}>"
            assert frame.line == "def refuse(): raise Refused"
        assert (state(), factor, seen) == (before, 3, [])
        assert linecache.getline(__file__, 2) == "client = depalma.Client()\\n"
        assert client.submit(work, Box(1)).result() == Box(8)
        """,
        helpers="OFFSET = 1\nclass Refused(Exception): pass\ndef refuse(): raise Refused\n",
    )


def test_a_call_has_a_scratch_directory_with_the_files_and_variables_of_its_job(run: Run) -> None:
    run(
        """
        import shutil, helpers
        from pathlib import Path

        def work(_):
            names = "MODE", "DEPALMA_JOB_ID", "DEPALMA_TASK_INDEX", "DEPALMA_ATTEMPT", "DEPALMA_CPUS"
            found = sorted(map(str, Path().rglob("*.txt"))), Path("in.txt").read_text(), *map(os.getenv, names)
            found += (os.path.samefile(os.getenv("DEPALMA_SCRATCH", "/"), "."),)
            shutil.rmtree("results", ignore_errors=True)
            Path("out.txt").write_text("the call's")
            raise ValueError(found, os.getcwd())

        def beside_module(_): Path(helpers.__file__).with_name("out.txt").write_text("the call's")

        sys.stderr = sys.stdout  # The jobs say that they have left files, and that one is sealed.
        os.mkdir("results")
        mine = [Path(name) for name in ("in.txt", "out.txt", "results/old.txt")]
        for file in mine: file.write_text("then")
        project = {"project": ".", "python": sys.executable}
        jobs = [
            client.map(work, [0, 1], inputs=["in.txt"], env={"MODE": "job"}, **more).wait()
            for more in ({}, {"reuse": True}, {"outputs": ["results"], **project})
        ]
        in_project = client.map(beside_module, [0], **project).wait()
        for file in mine: file.write_text("now")
        os.environ["MODE"] = "mine"
        before = os.getcwd(), dict(os.environ)
        for job in jobs:
            with pytest.raises(ValueError) as caught: job[1].run_here()
            found, directory = caught.value.args
            assert found == job[1].exception().args[0], (found, job[1].exception())
            assert (os.getcwd(), dict(os.environ), os.path.exists(directory)) == (*before, False)
        in_project[0].run_here()
        assert [file.read_text() for file in mine] == ["now"] * 3
        """,
        helpers="",
    )


def test_a_call_of_the_users_directory_runs_only_there(run: Run) -> None:
    run(
        """
        os.mkdir("shared")
        os.chdir("shared")
        shared = os.getcwd()
        os.environ["MODE"] = "then"
        def look(): return os.getcwd(), os.getenv("MODE")
        with client.executor() as executor: future = executor.submit(look)
        del os.environ["MODE"]
        os.chdir("..")
        assert future.result() == future.run_here() == (shared, "then")
        assert look() == (os.path.dirname(shared), None)
        os.rename("shared", "moved")
        with pytest.raises(depalma.HostMismatch, match=shared): future.run_here()
        os.mkdir("shared")  # An equal path is not enough, as for a host.
        with pytest.raises(depalma.HostMismatch, match=shared): future.run_here()
        """
    )


def test_a_call_does_not_act_as_a_task_even_inside_one(client: Client) -> None:
    def act() -> None:
        depalma.report(loss=1)
        depalma.checkpoint()  # In a task of these jobs it raises.

    def outer() -> list[str]:
        with Client() as inner:
            future = inner.submit(act)
            assert "no checkpoint directory" in str(future.exception(60))
            before = set(os.listdir(os.environ["DEPALMA_REPORT_DIR"]))
            future.run_here()
            return [name for name in set(os.listdir(os.environ["DEPALMA_REPORT_DIR"])) - before if "report" in name]

    assert client.submit(outer).result(60) == []


@pytest.mark.long
def test_a_new_process_runs_every_kind_of_call(run: Run, tmp_path: Path) -> None:
    printed = run(
        """
        import numpy as np, helpers
        base, offset = 40, 0

        def fail(*values): raise ValueError(base + offset + sum(int(np.sum(one)) for one in values))
        def start(given):
            global offset
            offset = given
            os.chdir("/")
        async def later(value): fail(value)
        def in_child(value):
            from concurrent.futures import ProcessPoolExecutor
            with ProcessPoolExecutor(1) as pool: return pool.submit(fail, value).result()

        class Model:
            def setup(self): self.weight = getattr(self, "weight", 0) + 2
            def __call__(self, item): fail(self.weight * item)

        large = np.ones(300_000)
        with client.executor(initializer=start, initargs=(1,)) as executor:
            executor.submit(abs, 0)
            futures = [
                executor.submit(fail, 1),
                [client.submit(fail, number) for number in range(30)][-1],
                client.submit(fail, large, client.put(2 * large)),
                client.submit(fail, client.submit(int, 3), client.submit(np.ones, 5000), client.submit(np.copy, large)),
                client.submit(lambda: fail(helpers.double(4))),
                client.submit("builtins:int", "ten"),
                client.submit(later, 5),
                client.submit(in_child, 6),
            ]
        with pytest.raises(ValueError, match="42"): futures[0].run_here()
        assert os.getcwd() != "/"
        jobs = client.map(fail, [2998, 2999]), client.map(Model(), [5, 6])
        print(*(one.task_id for one in futures), *(f"{job.wait().id}.1" for job in jobs))
        """,
        helpers="def double(x): return 2 * x\n",
    )
    (tmp_path / "first" / "main.py").write_text("")
    (tmp_path / "first" / "helpers.py").unlink()
    printed = run(
        f"""
        for name in {printed.split()} * 2:
            job, index = map(int, name.split("."))
            (task,) = (one for one in client.job(job).as_completed() if one.index == index)
            with pytest.raises(ValueError) as caught: task.run_here()
            print(str(caught.value).split()[-1], end=" ")
        assert "helpers" not in sys.modules and "base" not in globals()
        assert traceback.extract_tb(caught.tb)[-1].line.startswith("def fail(*values)")
        """,
        "second",
    )
    assert printed == "42 69 900040 305043 48 'ten' 45 46 3039 52 " * 2


def test_an_event_loop_does_not_stand_in_the_way(cluster: LocalCluster) -> None:
    async def main() -> None:
        async with AsyncClient(cluster.masters, token_file=cluster.token_file) as client:
            future = await client.submit(asyncio.sleep, 0, 5)
            assert await future == await future.run_here() == 5
            async for task in (await client.map(int, ["ten"])).as_completed():
                with pytest.raises(ValueError, match="ten") as caught:
                    await task.run_here()
                assert type(caught.value) is ValueError

    asyncio.run(main())


def test_it_works_after_the_client_is_closed(cluster: LocalCluster) -> None:
    class InnerError(Exception):
        pass

    def fail() -> None:
        raise InnerError

    with cluster.client() as client, client.executor() as executor:
        future, failed = executor.submit(os.getpid), executor.submit(fail)
    with pytest.raises(InnerError):
        failed.run_here()
    assert future.result() != future.run_here() == os.getpid()


def test_the_example_of_the_manual_runs(environment: dict[str, str], tmp_path: Path) -> None:
    page = (Path(__file__).parents[2] / "docs/python/debugging.md").read_text()
    (tmp_path / "main.py").write_text(page.partition("```python")[2].partition("```")[0])
    command, typed = [sys.executable, "main.py"], b"p half + offset\nc\n"
    done = subprocess.run(command, cwd=tmp_path, env=environment, input=typed, capture_output=True, timeout=100)
    assert (done.returncode, b"(Pdb) 42" in done.stdout) == (0, True), done


def test_a_task_that_runs_a_call_keeps_its_own_script(run: Run) -> None:
    run(
        """
        calls = 0
        def count():
            global calls
            calls += 1
            return calls
        def outer():
            count()
            with depalma.Client() as inner:
                return inner.submit(count).run_here(), count()
        with client.executor(max_workers=1) as executor:
            assert executor.submit(outer).result() == (2, 2)
            assert executor.submit(count).result() == 3
        """
    )


@pytest.mark.long
def test_the_data_of_a_failed_call_stays_until_its_job_is_archived(fresh_cluster, wait_until) -> None:
    def refusal(future: Any) -> str:
        try:
            future.run_here()
        except Rejected as error:
            return str(error)
        except ValueError:
            pass
        return ""

    cluster = fresh_cluster(masters=1, agents=1, settings={"blob_grace_s": 60, "history_jobs": 2})
    with cluster.client() as client:
        with client.executor() as executor:
            failed = executor.submit(int, b"x" * 2_000_000)
            failed.exception(60)
            succeeded = executor.submit(len, b"y" * 2_000_000)
        assert "stay while a task can be retried" in wait_until(lambda: refusal(succeeded), timeout_s=300)
        with pytest.raises(ValueError, match="invalid literal"):
            failed.run_here()
        for number in range(4):
            client.submit(abs, number).result(60)
        assert "in the archive only" in wait_until(lambda: refusal(failed), timeout_s=120)


def test_what_cannot_be_run_says_why(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    (command,) = client.command(["false"]).as_completed(60)
    with pytest.raises(Rejected, match="runs a command"):
        command.run_here()

    first = client.submit(truediv, 1, 0)
    last = client.submit(str, client.submit(round, first))
    last.exception(60)
    with pytest.raises(Rejected, match=rf"client.job\({first.job_id}\)\[0\].run_here"):
        last.run_here()

    with client.executor(hold=True) as held:
        waiting = client.submit(abs, source := held.submit(add, 1, 2))
        with pytest.raises(Rejected, match="has not ended yet"):
            waiting.run_here()
        assert source.run_here() == 3
        client.release(source.job_id)
    assert waiting.result(60) == waiting.run_here() == 3
    client.job(source.job_id).wait(60)
    client.remove_jobs(source.job_id)
    with pytest.raises(Rejected, match="which is no longer kept"):
        waiting.run_here()
    with pytest.raises(Rejected, match="removed with its job"):
        source.run_here()

    with client.executor() as executor, pytest.raises(DepalmaError, match="has not got this call"):
        executor.submit(str, (one for one in "ab")).run_here()

    monkeypatch.setattr(functions, "python_version", lambda: "3.9")
    with pytest.raises(HostMismatch, match=r"needs Python 3\.9"):
        client.submit(abs, 1).run_here()


def test_a_breakpoint_names_the_method_and_then_stops_in_pdb(
    client: Client, ctl, environment: dict[str, str], tmp_path: Path
) -> None:
    def divide(number: int) -> float:
        half = number // 2
        breakpoint()
        return 1 / (half - 21)

    job = client.map(divide, [42])
    (task,) = job.as_completed(60)
    assert "breakpoint() has no terminal in a task: call run_here()" in str(task.error)
    assert f"depalma.Client().job({job.id})[0].run_here()" in ctl("why", str(job.id)).stdout
    assert list(client.map(divide, [44], env={"PYTHONBREAKPOINT": "0"}).results(60)) == [1]

    program = f"""
import depalma, pdb
try: next(depalma.Client().job({job.id}).as_completed()).run_here()
except ZeroDivisionError: pdb.post_mortem()
"""
    ours, theirs = pty.openpty()
    streams = {"stdin": theirs, "stdout": theirs, "stderr": theirs}
    command = [sys.executable, "-c", program]

    def until(text: str) -> None:
        shown = ""
        while "(Pdb)" not in shown.partition(text)[2]:
            assert select.select([ours], [], [], 60)[0], shown
            shown += os.read(ours, 4096).decode()

    with subprocess.Popen(command, cwd=tmp_path, env=environment | {"TERM": "dumb"}, **streams) as process:
        try:
            until("-> breakpoint()")
            for line, answer in ("p half * 100", "2100"), ("c", "-> return 1 / (half - 21)"), ("p -number", "-42"):
                os.write(ours, f"{line}\n".encode())
                until(answer)
            os.write(ours, b"c\n")
            assert process.wait(60) == 0
        finally:
            process.kill()
            os.close(ours)
            os.close(theirs)


def test_the_futures_of_a_job_run_here(run: Run) -> None:
    run(
        """
        import asyncio
        class Model:
            def setup(self): self.weight = getattr(self, "weight", 0) + 2
            def predict(self, item): return self.weight * item

        first = client.map(lambda item: 6 // item, [1, 2, 0])
        second = client.map(lambda item, other: item + other, first, [10, 20, 30]).wait()
        assert [client.job(second.id)[place].run_here() for place in (0, 1)] == [16, 23]
        with pytest.raises(depalma.Rejected) as caught: second[2].run_here()
        with pytest.raises(ZeroDivisionError): eval(str(caught.value).rpartition(": ")[2])
        future = client.submit(Model().predict, first[1])
        assert future.result() == future.run_here() == future.run_here() == 6
        async def main():
            async with depalma.AsyncClient() as other:
                assert await (await other.job(second.id))[1].run_here() == 23
        asyncio.run(main())
        """
    )
