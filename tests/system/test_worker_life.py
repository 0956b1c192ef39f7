"""Whom a worker serves, what stays in it, and how it ends."""

from __future__ import annotations

import atexit
import calendar
import os
import random
import subprocess
import sys
import threading
import time
from functools import partial

import pytest

from depalma import Client
from depalma.errors import DepalmaError, JobFailed
from tests.system.one_master import small_cluster  # noqa: F401

LIMITS = {
    "memory": "500M", "cpu_time_s": 60, "max_processes": 20, "max_files": 200, "max_output": "1M", "scratch": "1M",
    "signal": "USR1", "ports": "web",
}  # fmt: skip


@pytest.fixture
def module(tmp_path, monkeypatch):
    """Writes a module of the user's own, and imports it."""
    monkeypatch.syspath_prepend(tmp_path)

    def write(name, source):
        (tmp_path / f"{name}.py").write_text(source)
        monkeypatch.delitem(sys.modules, name, raising=False)
        return __import__(name)

    return write


def test_a_setting_of_a_library_stays_for_its_client_and_reaches_no_other(cluster):
    with cluster.client() as first, cluster.client() as second:
        first.submit(lambda: calendar.setfirstweekday(calendar.SUNDAY)).result(60)

        assert list(first.map(lambda _: calendar.firstweekday(), [0]).results()) == [calendar.SUNDAY]
        assert second.submit(lambda: calendar.firstweekday()).result(60) == calendar.MONDAY
        with first.executor() as executor:
            assert executor.submit(lambda: calendar.firstweekday()).result(60) == calendar.MONDAY


def test_executors_share_no_worker_except_with_their_own_variants(client):
    with client.executor() as first, client.executor() as second:
        pid = first.submit(os.getpid).result(60)
        assert first.with_options(retries=1).submit(os.getpid).result(60) == pid
        assert second.submit(os.getpid).result(60) != pid


@pytest.mark.parametrize("option", LIMITS)
def test_a_limit_does_not_restart_the_worker(client, option):
    generator = random.Random()
    job = client.map(lambda _: (os.getpid(), generator.random()), range(6), max_running=1, **{option: LIMITS[option]})
    pids, samples = zip(*job.results(), strict=True)
    assert (len(set(pids)), len(set(samples))) == (1, 6)


def test_cpu_time_and_output_are_counted_for_each_call(client):
    def work(seconds):
        os.write(1, b"x" * 600)
        end = time.process_time() + seconds
        while time.process_time() < end:
            pass
        return os.getpid()

    with client.executor(1, cpu_time_s=1, max_output=1000) as executor:
        assert len(set(executor.map(work, [0.4] * 4))) == 1
        with pytest.raises(DepalmaError, match="CPU time limit"):
            executor.submit(work, 60).result(60)


def test_a_closed_client_holds_no_memory(cluster, client, wait_until):
    with cluster.client() as own:
        (pid,) = own.map(lambda _: os.getpid(), [0], memory="300M").results()
    assert not os.path.exists(f"/proc/{pid}")
    wait_until(lambda: not client.host("h1").taken.get("memory_bytes"))


@pytest.mark.parametrize("way", ["executor", "map", "single calls", "graph", "isolated", "limited"])
def test_a_file_that_a_module_keeps_open_is_whole_at_the_end(cluster, module, tmp_path, way):
    # Not gzip: on Python 3.14, a plain program loses such a file too.
    source = "import functools, bz2\nopened = functools.cache(lambda path: bz2.open(path, 'at'))\n"
    journal = module("open_journal", f"{source}def record(path): print('line', file=opened(path))")
    paths = [str(tmp_path / "lines")] * 4
    with cluster.client() as client:
        if way == "executor":
            with client.executor(1) as executor:
                list(executor.map(journal.record, paths))
        elif way == "single calls":
            for path in paths:
                client.submit(journal.record, path).result(60)
        elif way == "graph":
            graph = client.graph()
            graph.map("lines", journal.record, paths, max_running=1)
            graph.submit()["lines"].wait(60)
        else:
            options = {"isolated": {"isolate": True}, "limited": {"memory": "300M"}}.get(way, {})
            client.map(journal.record, paths, max_running=1, **options).wait(60)
        if way in ("executor", "isolated"):  # These do not wait for the client's end.
            assert journal.bz2.open(paths[0], "rt").read() == "line\n" * 4
    with journal.bz2.open(paths[0], "rt") as file:
        assert file.read() == "line\n" * 4


@pytest.mark.parametrize("isolate", [False, True])
def test_threads_exit_handlers_and_programs_finish(client, tmp_path, isolate):
    def start():
        def save():
            threading.main_thread().join()
            (tmp_path / "thread").touch()

        threading.Thread(target=save).start()
        atexit.register((tmp_path / "handler").touch)
        sys.program = subprocess.Popen(f"cat; : >{tmp_path}/program", shell=True, stdin=subprocess.PIPE)

    with client.executor(isolate=isolate) as executor:
        executor.submit(start).result(60)
    assert {path.name for path in tmp_path.iterdir()} == {"thread", "handler", "program"}


def test_closing_one_of_two_clients_ends_its_own_workers(cluster, tmp_path):
    def at_exit_touch(name):
        atexit.register((tmp_path / name).touch)

    with cluster.client() as first:
        first.map(at_exit_touch, ["first"]).wait(60)
        with cluster.client() as second:
            second.map(at_exit_touch, ["second"]).wait(60)
        assert os.listdir(tmp_path) == ["second"]
    assert (tmp_path / "first").exists()


def test_an_exit_handler_that_fails_is_told_of(client, caplog):
    with client.executor() as executor:
        executor.submit(lambda: atexit.register(open, "no-such-file") and None).result(60)
    assert "FileNotFoundError" in caplog.text


@pytest.mark.long
def test_work_that_has_to_be_killed_is_an_error(cluster):
    def hang(_=None):
        threading.Thread(target=threading.Event().wait).start()

    def leave_program(_):
        os.system("sleep 600 &")

    client = cluster.client()
    isolated = [client.map(function, [0], isolate=True, grace_s=0) for function in (hang, leave_program)]
    for job in isolated:
        with pytest.raises(JobFailed, match="were killed after 10 s"):
            list(job.results())
    with pytest.raises(DepalmaError, match="have not finished their work"), client.executor(grace_s=0) as executor:
        executor.submit(hang).result(60)
    client.map(leave_program, [0], grace_s=0).wait(60)
    with pytest.raises(DepalmaError, match="have not finished their work"):
        client.close()


def test_a_call_that_crashes_or_is_cancelled_is_not_told_of_again(cluster, tmp_path, wait_until, caplog):
    with cluster.client() as client, client.executor() as executor:
        assert client.submit(os._exit, 3).exception(60)
        future = executor.submit(lambda: (tmp_path / "begun").touch() or time.sleep(600))
        wait_until((tmp_path / "begun").exists)
        future.cancel()
    assert "workers of" not in caplog.text


def test_a_map_keeps_its_worker_when_its_client_is_closed(cluster, client, tmp_path, wait_until):
    def call(item):
        (tmp_path / f"begun {item}").touch()
        while item and not (tmp_path / "go").exists():
            time.sleep(0.02)
        return os.getpid()

    with cluster.client() as leaving:
        job = leaving.map(call, range(3), max_running=1)
        next(iter(job.results()))
        wait_until((tmp_path / "begun 1").exists)
    (tmp_path / "go").touch()
    assert len(set(client.job(job.id).results())) == 1


def test_a_map_imports_from_its_own_inputs(client, tmp_path):
    for version in range(2):
        (tmp_path / "sent.py").write_text(f"VERSION = {version}")
        options = {"inputs": [tmp_path / "sent.py"], "env": {"PYTHONPATH": "."}}
        assert list(client.map(lambda name: __import__(name).VERSION, ["sent"], **options).results()) == [version]


@pytest.mark.parametrize("isolate", [False, True])
def test_a_worker_does_not_wait_for_what_its_call_has_submitted_and_left(client, isolate, caplog):
    def submit_and_leave():
        nested = Client()
        nested.submit(int).result(60)
        return nested.submit(time.sleep, 600).job_id

    with client.executor(isolate=isolate) as executor:
        job = executor.submit(submit_and_leave).result(60)
    client.cancel(job)
    client.job(job).wait(60)
    assert "workers of" not in caplog.text


def test_a_worker_ends_after_max_tasks_per_child(client):
    with client.executor(1, max_tasks_per_child=2) as executor:
        pids = list(executor.map(lambda _: os.getpid(), range(5)))
    assert [pids.count(pid) for pid in dict.fromkeys(pids)] == [2, 2, 1]


def test_only_what_preload_names_is_imported_before_the_fork(client, module):
    named, other = (module(name, "import os\nPID = os.getpid()") for name in ("preloaded", "not_preloaded"))

    def importers(_):
        return os.getppid() == named.PID, os.getpid() == other.PID

    job = client.map(importers, range(3), isolate=True, preload="preloaded", max_running=1)
    assert list(job.results()) == [(True, True)] * 3


def test_tasks_that_are_forked_with_numpy_draw_different_numbers(client):
    numpy = pytest.importorskip("numpy")
    job = client.map(lambda _: numpy.random.random(), range(3), isolate=True, preload=["numpy.random"], max_running=1)
    assert len(set(job.results())) == 3


def test_a_module_that_cannot_be_preloaded_fails_the_call(client, tmp_path):
    starts = "import threading\nthreading.Thread(target=threading.Event().wait, daemon=True).start()"
    (tmp_path / "starts_thread.py").write_text(starts)
    executor = partial(client.executor, isolate=True, env={"PYTHONPATH": str(tmp_path)})

    with pytest.raises(ValueError, match="preload"):
        executor(preload="numpy>=2")
    with executor(preload="no_such_module") as missing, pytest.raises(ModuleNotFoundError):
        missing.submit(int).result(60)
    with executor(preload="starts_thread") as threaded, pytest.raises(RuntimeError, match="starts a thread"):
        threaded.submit(int).result(60)
