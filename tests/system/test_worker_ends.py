"""Workers of an initializer or of `setup` that end while no `shutdown` waits for them."""

from __future__ import annotations

import atexit
import gc
import gzip
import os
import signal
import subprocess
import sys
import threading
import time
from functools import partial

import pytest

from depalma.errors import DepalmaError
from tests.system.calm import START_S
from tests.system.one_master import small_cluster  # noqa: F401


def test_a_drain_lets_a_worker_exit_in_order(client, tmp_path, wait_until, caplog):
    with client.executor(initializer=partial(atexit.register, (tmp_path / "saved").touch)) as executor:
        executor.submit(int).result(60)
        client.drain_host("h1")
        try:
            wait_until((tmp_path / "saved").exists, bool)
        finally:
            client.undrain_host("h1")
        assert executor.submit(int).result(60) == 0
    assert "workers of job" not in caplog.text


@pytest.mark.long
def test_the_worker_of_a_copy_may_save_for_longer_than_its_grace_time(client, tmp_path, wait_until):
    def save_slowly():
        threading.main_thread().join()
        time.sleep(11)
        (tmp_path / "saved").touch()

    class Model:
        def setup(self):
            threading.Thread(target=save_slowly).start()

        def __call__(self, item):
            return item

    client.submit_like(client.map(Model(), [1], grace_s=0.5, hold=True))
    wait_until((tmp_path / "saved").exists, bool)


@pytest.mark.parametrize("isolate", [False, True])
def test_the_files_of_an_object_in_a_reference_cycle_are_closed_whole(cluster, tmp_path, isolate):
    forms = {"text": (open, "t", "row"), "gzip": (gzip.open, "b", b"row"), "gzip text": (gzip.open, "t", "row")}

    class Model:
        def setup(self):
            gc.collect()  # A collection after the files were opened could put them in a lucky order.
            self.itself = self
            self.files = [(opener(tmp_path / name, f"w{mode}"), row) for name, (opener, mode, row) in forms.items()]

        def __call__(self, item):
            for file, row in self.files:
                file.write(row)

    with cluster.client() as client:
        list(client.map(Model(), [1], grace_s=60, isolate=isolate).results())
    for name, (opener, mode, row) in forms.items():
        with opener(tmp_path / name, f"r{mode}") as file:
            assert file.read() == row, name


def test_a_finalizer_finds_the_imports_and_constants_of_its_script(environment, tmp_path):
    program = """import json, sys, depalma
PATH = sys.argv[1]
class Rows(list):
    def __del__(self):
        with open(PATH, "w") as file:
            json.dump(self, file)
def begin():
    global rows
    rows = Rows()
with depalma.Executor(initializer=begin) as executor:
    executor.submit(lambda: rows.append(1)).result()
"""
    subprocess.run([sys.executable, "-c", program, tmp_path / "rows"], env=environment, timeout=100, check=True)
    assert (tmp_path / "rows").read_text() == "[1]"


def test_a_program_that_hides_its_origin_may_finish_too(client, tmp_path):
    start = partial(subprocess.Popen, f"sleep 1; : >{tmp_path}/saved", shell=True, env={}, start_new_session=True)
    with client.executor(initializer=start, grace_s=60) as executor:
        executor.submit(int).result(60)
    assert (tmp_path / "saved").exists()


@pytest.mark.parametrize(("victim", "said"), [("worker", "signal 9"), ("agent", "its agent")])
def test_shutdown_warns_of_a_worker_that_was_killed_earlier(cluster, client, wait_until, caplog, victim, said):
    with client.executor(initializer=int) as executor:
        pid = executor.submit(os.getpid).result(60)
        if victim == "worker":
            os.kill(pid, signal.SIGKILL)
        else:
            cluster.kill("h1", signal.SIGKILL)
            cluster.restart("h1", wait_s=START_S)
        wait_until(lambda: not os.path.exists(f"/proc/{pid}"), bool)
        assert executor.submit(os.getpid).result(60) != pid
    (warning,) = [message for message in caplog.messages if "exit handlers" in message]
    assert said in warning


PROGRAM = """
import asyncio, atexit, multiprocessing, pathlib, sys, time, depalma
here = pathlib.Path(sys.argv[1])

def save():
    time.sleep(0.5)
    while (here / "held").exists():
        time.sleep(0.05)
    (here / "saved").touch()

class Model:
    def setup(self):
        atexit.register(save)
    def __call__(self, item):
        return item

def map_once(grace_s):
    list(depalma.Client().map(Model(), [1], grace_s=grace_s).results())

def cancelled_map(grace_s):
    job = depalma.Client().map(Model(), [1], grace_s=grace_s, hold=True)
    job.cancel()
    job.wait()
    return job

async def copy_of(job):
    async with depalma.AsyncClient() as client:
        await (await client.submit_like(job.id)).wait()

def main(grace_s):
    {}

main(float(sys.argv[2]))
"""
UNAWAITED = {
    "map": "map_once(grace_s)",
    "child": 'multiprocessing.get_context("fork").Process(target=map_once, args=[grace_s]).start()',
    "closed client": "with depalma.Client() as client: client.map(Model(), [1], grace_s=grace_s).wait()",
    "executor": "ex = depalma.Executor(initializer=Model().setup, grace_s=grace_s); ex.submit(int); ex.shutdown(False)",
    "retry": "job = cancelled_map(grace_s); job.retry(); job.release(); list(job.results())",
    "retry by id": "job = cancelled_map(grace_s).id; c = depalma.Client(); c.retry(job); c.release(job); "
    "c.job(job).wait()",
    "copy": "depalma.Client().submit_like(cancelled_map(grace_s)).wait()",
    "async copy": "asyncio.run(copy_of(cancelled_map(grace_s)))",
}


#: These close their client, which kills what takes too long.
CLOSING = ("closed client", "async copy")


def stderr_of(line, environment, directory, grace_s, *, fails=False):
    argv = [sys.executable, "-c", PROGRAM.format(line), directory, str(grace_s)]
    done = subprocess.run(argv, env=environment, capture_output=True, text=True, timeout=100)
    assert done.returncode == fails, done.stderr
    return done.stderr


@pytest.mark.parametrize("way", UNAWAITED)
def test_a_program_waits_for_its_workers(environment, tmp_path, way):
    assert "workers of job" not in stderr_of(UNAWAITED[way], environment, tmp_path, 60)
    assert (tmp_path / "saved").exists()


@pytest.mark.long
@pytest.mark.parametrize("way", ["map", "child", "executor", *CLOSING])
def test_a_program_is_told_of_workers_that_still_run(environment, tmp_path, wait_until, way):
    (tmp_path / "held").touch()
    said = stderr_of(UNAWAITED[way], environment, tmp_path, 0, fails=way in CLOSING)
    (tmp_path / "held").unlink()
    if way in CLOSING:
        assert "have not finished their work" in said
    else:
        assert "still run after 10 s" in said
        wait_until((tmp_path / "saved").exists)


@pytest.mark.parametrize("wait", [False, True])
def test_a_program_hears_of_a_worker_whose_first_call_it_has_cancelled(environment, tmp_path, wait):
    lines = f"""ex = depalma.Executor(initializer=(here / "begun").touch); ex.submit(time.sleep, 600)
    while not (here / "begun").exists(): time.sleep(0.05)
    ex.shutdown({wait}, cancel_futures=True)"""
    assert "may not have run their exit handlers" in stderr_of(lines, environment, tmp_path, 1)


def test_a_copy_tells_of_its_workers_without_waiting_for_the_end_of_the_program(client, wait_until, caplog):
    class Model:
        def setup(self):
            atexit.register(os._exit, 3)

        def __call__(self, item):
            return item

    client.submit_like(client.map(Model(), [1], hold=True))
    wait_until(lambda: "exit code 3" in caplog.text)


def test_a_job_that_is_retried_at_once_is_judged_only_at_its_new_end(cluster, tmp_path, wait_until, caplog):
    def fail_after_retry():
        (tmp_path / "exiting").touch()
        while not (tmp_path / "retried").exists():
            time.sleep(0.05)
        os._exit(3)

    class Model:
        def setup(self):
            atexit.register(fail_after_retry)

        def __call__(self, item):
            assert (tmp_path / "exiting").exists()

    with cluster.client() as client:
        job = client.submit_like(client.map(Model(), [1], grace_s=60, hold=True))
        wait_until((tmp_path / "exiting").exists)
        job.retry()
        (tmp_path / "retried").touch()
        assert job.wait(60).state == "succeeded"
    assert caplog.text.count(f"workers of job {job.id} ") == 1


def test_a_copy_is_not_blamed_for_the_workers_of_its_original(cluster, tmp_path, caplog):
    class Model:
        def setup(self):
            pass

        def __call__(self, item):
            if not (tmp_path / "mended").exists():
                os._exit(3)

    with cluster.client() as client:
        original = client.submit_like(client.map(Model(), [1], hold=True)).wait(60)
        (tmp_path / "mended").touch()
        copy = client.submit_like(original.id).wait(60)
    assert f"workers of job {original.id} " in caplog.text
    assert f"workers of job {copy.id} " not in caplog.text


@pytest.mark.parametrize("durable", [True, False])
def test_a_client_does_not_wait_the_grace_time_for_a_dead_master(fresh_cluster, caplog, durable):
    cluster = fresh_cluster(masters=1, agents=1)
    with cluster.client() as client:
        client.executor(initializer=int, grace_s=3600, durable=durable).submit(int).result(60)
        cluster.kill("m1")
    assert "no master answers" in caplog.text


def test_a_local_cluster_lets_the_workers_of_its_program_exit(fresh_cluster, tmp_path):
    cluster = fresh_cluster(masters=1, agents=1)
    with cluster.client() as client:
        executor = client.executor(initializer=partial(atexit.register, (tmp_path / "saved").touch), grace_s=60)
        executor.submit(int).result(60)
        cluster.stop()
    assert (tmp_path / "saved").exists()


def test_a_client_that_closes_leaves_the_workers_of_an_unfinished_map_alone(cluster, client, tmp_path, caplog):
    class Model:
        def setup(self):
            pass

        def __call__(self, item):
            while item and not (tmp_path / "go").exists():
                time.sleep(0.05)

    with cluster.client() as leaving:
        job = leaving.map(Model(), [0, 1], grace_s=0.1)
        next(iter(job.results()))
    (tmp_path / "go").touch()
    assert client.job(job.id).wait(60).state == "succeeded"
    assert "workers of job" not in caplog.text


@pytest.mark.parametrize("durable", [True, False])
def test_an_agent_that_is_stopped_lets_idle_workers_exit_and_logs_the_late(
    cluster, client, tmp_path, wait_until, durable
):
    def save_and_hang():
        (tmp_path / "saved").touch()
        threading.Event().wait()

    executor = client.executor(initializer=partial(atexit.register, save_and_hang), durable=durable)
    executor.submit(int).result(60)
    cluster.kill("h1", signal.SIGTERM, timeout_s=START_S)
    assert "since its agent was stopped" in cluster.log("h1")
    cluster.restart("h1", wait_s=START_S)
    wait_until((tmp_path / "saved").exists)
    with pytest.raises(DepalmaError, match="since its agent was stopped"):
        executor.shutdown()


def test_an_exit_handler_does_not_run_among_the_outputs_of_the_last_call(cluster, tmp_path):
    report = tmp_path / "directory"

    class Model:
        def setup(self):
            atexit.register(lambda: report.write_text(os.readlink("/proc/self/cwd")))

        def __call__(self, item):
            with open("result", "w") as file:
                file.write("whole")
            return os.getcwd()

    with cluster.client() as client:
        (scratch,) = client.map(Model(), [0], outputs=["result"]).results()
    assert report.read_text() == scratch
