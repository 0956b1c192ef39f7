"""The same programs on Dask's `LocalCluster` and on `DepalmaCluster`, in a network namespace with no route out.

A program does the same on both, or is warned of the difference, or is named by the manual's table of differences.
"""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

import pytest

from chaos.network import Network
from chaos.requirements import missing
from chaos.waiting import TooLate
from depalma import LocalCluster
from tests.support.differences import Differences
from tests.system.calm import CALM, START_S

# Dask's own cluster gives up on workers that a busy machine is slow to start.
pytestmark = pytest.mark.timeout(600)

ORIGINALS = Path(__file__).parent / "originals" / "dask"
PROGRAMS = sorted(path.stem for path in ORIGINALS.glob("*.py"))
WITHIN_S = 400
#: Dask's own time limits, which a busy machine would miss.
PATIENCE = {
    "DASK_DISTRIBUTED__COMM__TIMEOUTS__CONNECT": "300s",
    "DASK_DISTRIBUTED__COMM__TIMEOUTS__TCP": "300s",
    "DASK_DISTRIBUTED__DEPLOY__LOST_WORKER_TIMEOUT": "300s",
}
#: Programs whose results differ, and what they are told about it.
WARNED = {
    "late_configuration": "distributed.scheduler.worker-saturation was set after Dask's scheduler had started",
}
#: What Depalma must say besides, in programs that do the same on both.
TOLD = {
    "dies_at_each_start": r"RuntimeError: .*3 times.*No module named 'a_module_that_is_missing'",
    "dies_at_restart": r"Dask's worker 0 \(job \d+\) has failed, and starts again: signal 9",
    "dies_in_task": r"Dask's worker 0 \(job \d+\) has failed, and starts again: .*exit code 1",
    "disk_shuffle": "TypeError: Dask shuffles this data through temporary files",
}


class Outcome(NamedTuple):
    exit_code: int
    stdout: str
    files: dict[str, bytes]
    kind_of_error: str


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    if reason := missing():
        pytest.skip(reason)
    # The fork server of `start_cluster` is outside the namespace.
    with Network([]), LocalCluster(masters=1, agents=2, slots=4, settings=CALM, start_s=START_S) as made:
        yield made


@pytest.fixture(scope="module")
def differences() -> Differences:
    return Differences("python/libraries.md", "Differences from Dask's `LocalCluster`")


def run(program: Path, on: str, directory: Path, environment: dict[str, str]) -> tuple[Outcome, str]:
    """Returns what a program has done, and its stderr, which has times and addresses and so is not compared."""
    script, work = directory / on / "script", directory / on / "work"
    shutil.copytree(ORIGINALS / "beside", script)
    work.mkdir()
    argv = [sys.executable, shutil.copy(program, script / "main.py"), on]
    try:
        done = subprocess.run(
            argv, cwd=work, env=environment | PATIENCE, capture_output=True, text=True, timeout=WITHIN_S
        )
    except subprocess.TimeoutExpired as late:
        raise TooLate(f"{program.name} on {on} has not ended: {late.stdout}\n{late.stderr}") from None
    files = {path.name: path.read_bytes() for path in work.iterdir() if path.is_file()}
    raised = re.findall(r"(?m)^([\w.]+(?:Error|Worker))\b", done.stderr)[-1:] if done.returncode else []
    return Outcome(done.returncode, done.stdout, files, "".join(raised)), done.stderr


@pytest.mark.parametrize("program", PROGRAMS)
def test_a_program_does_the_same_on_both(program, differences, environment, tmp_path) -> None:
    with ThreadPoolExecutor() as threads:
        (ours, told), (theirs, their_log) = threads.map(
            lambda on: run(ORIGINALS / f"{program}.py", on, tmp_path, environment), ("depalma", "dask")
        )
    sys.stderr.write(f"On Depalma:\n{told}\nOn Dask:\n{their_log}")
    assert theirs.stdout or theirs.kind_of_error == "RuntimeError", "the program has shown nothing on the original"
    if program in WARNED:
        assert ours != theirs
        assert re.search(WARNED[program], told)
    else:
        differences.judge(program, ours, theirs)
        assert re.search(TOLD.get(program, ""), told)
        assert not any(
            re.search(warning, told) for warning in [*WARNED.values(), "in its scratch directory", "a task has written"]
        )
    if program == "printing":
        assert theirs.stdout in ours.stdout


def test_each_row_of_the_manual_names_a_program(differences) -> None:
    differences.check_rows(PROGRAMS)


# ---------------------------------------------------------------- what the original cannot judge


@pytest.fixture
def python(environment, tmp_path):
    def call(source: str) -> subprocess.CompletedProcess[str]:
        argv = [sys.executable, "-c", f"from depalma.integrations.dask import DepalmaCluster\n{source}"]
        options = {"cwd": tmp_path, "env": environment | PATIENCE, "timeout": WITHIN_S}
        done = subprocess.run(argv, capture_output=True, text=True, **options)
        assert done.returncode == 0, done.stderr
        return done

    return call


ONE_CONNECTION_BREAKS = """
import socket, ssl, threading
from depalma.integrations.dask_processes import MutualTls
security = MutualTls.temporary()
def connected():
    near, far = socket.socketpair()
    far = security.get_listen_args("scheduler")["ssl_context"].wrap_socket(far, True, False)
    threading.Thread(target=far.send, args=(b"x",)).start()
    near = security.get_connection_args("client")["ssl_context"].wrap_socket(near)
    near.recv(1)
    return near, far
(broken, peer), (healthy, _) = connected(), connected()
peer.close()
healthy.setblocking(False)
for use in (lambda: broken.send(b"x"), lambda: healthy.recv(1)):
    try:
        use()
    except OSError as error:
        print(type(error).__name__)
"""


def test_a_broken_connection_does_not_break_the_others(python) -> None:
    _, of_healthy = python(ONE_CONNECTION_BREAKS).stdout.split()
    assert of_healthy == "SSLWantReadError"


ON_A_LOCAL_CLUSTER = """
import os, threading, dask, depalma, distributed, psutil
dask.config.set({"mine.password": "open sesame", "mine.lock": threading.Lock(), "mine.large": os.urandom(200_000)})
with depalma.Client() as client, DepalmaCluster(1) as cluster, distributed.Client(cluster) as dask_client:
    assert dask_client.submit(dask.config.get, "mine.password").result() == "open sesame"
    print(*{each.laddr.ip for each in psutil.net_connections() if each.status == "LISTEN"})
    for job in client.jobs(name="dask-*", state="running"):
        print(job, client.job(job.id).tasks())
"""


def test_a_local_cluster_listens_on_loopback_and_shows_no_setting(python) -> None:
    done = python(ON_A_LOCAL_CLUSTER)
    listening, *jobs = done.stdout.splitlines()
    assert listening == "127.0.0.1"
    assert len(jobs) == 2
    assert "sesame" not in done.stdout
    assert "mine.lock is not passed on" in done.stderr
    assert "mine.large is not passed on" in done.stderr


HTTP_PAGES = """
import distributed, urllib.request
def answers(port):
    try:
        return urllib.request.urlopen(f"http://127.0.0.1:{port}/health").status == 200
    except OSError:
        return False
for options in ({}, {"dashboard": True}, {"worker_options": {"dashboard": True}}):
    with DepalmaCluster(1, **options) as cluster, distributed.Client(cluster) as client:
        assert client.submit(abs, -1).result() == 1
        of_scheduler = client.run_on_scheduler(lambda dask_scheduler: dask_scheduler.http_server.port)
        (of_worker,) = client.run(lambda dask_worker: dask_worker.http_server.port).values()
        link = client.dashboard_link
        print(answers(of_scheduler), answers(of_worker), bool(link) and urllib.request.urlopen(link).status)
"""


def test_no_page_is_served_unless_it_is_asked_for(python) -> None:
    assert python(HTTP_PAGES).stdout.splitlines() == ["False False False", "True False 200", "False True False"]


def test_no_port_is_opened_for_the_probes_of_a_job_on_one_host(client) -> None:
    """Dask's scheduler is such a job, but it mostly starts too slowly for the test above to see these ports."""
    sockets = client.command(["ss", "--listening", "--tcp", "--numeric"], hosts=1).wait(WITHIN_S).logs()
    assert set(re.findall(r"(\S+):\d+ ", sockets)) == {"127.0.0.1"}


def test_workers_leave_the_callers_directory_as_those_of_an_executor_do(python, tmp_path) -> None:
    (tmp_path / "given.csv").touch()
    (tmp_path / "other.csv").touch()
    done = python("""
import distributed, glob, pathlib
for options in ({"inputs": ["given.csv"]}, {"scratch": "1G"}, {"in_scratch": True}):
    with DepalmaCluster(1, **options) as cluster, distributed.Client(cluster) as client:
        print(client.submit(glob.glob, "*.csv").result())
        client.submit(pathlib.Path("result.txt").touch).result()
""")
    assert done.stdout == "['given.csv']\n[]\n[]\n"
    assert re.search(r"a task has written 'result.txt' .*cwd=", done.stderr)
    assert not (tmp_path / "result.txt").exists()


def test_the_hash_seed_of_env_overrules_that_of_the_nanny(python) -> None:
    done = python("""
import distributed, os, sys
with DepalmaCluster(1, env={"PYTHONHASHSEED": 0}) as cluster, distributed.Client(cluster) as client:
    print(*client.submit(lambda: (sys.flags.hash_randomization, os.getenv("PYTHONHASHSEED"))).result())
""")
    assert done.stdout == "0 0\n"


def test_a_worker_that_crashes_before_it_connects_is_replaced(python, tmp_path) -> None:
    """On Dask's own cluster this program waits for ever."""
    mark = str(tmp_path / "crashed")
    preload = f"import os\nif not os.path.exists({mark!r}): os.mkdir({mark!r}); os._exit(7)"
    done = python(f"""
import distributed
with DepalmaCluster(worker_options={{"preload": {preload!r}}}) as cluster, distributed.Client(cluster) as client:
    cluster.adapt(maximum=1)
    print(client.submit(abs, -3).result())
""")
    assert done.stdout == "3\n"
    assert re.search(r"Dask's worker 0 \(job \d+\) has failed, and starts again: .*exit code 7", done.stderr)


#: A plugin of the nanny that kills the first worker between its start and the end of the nanny's own.
DIES_WHILE_NANNY_STARTS = """
import os, distributed

class Kill(distributed.NannyPlugin):
    mark = os.path.abspath("killed")

    def setup(self, nanny):
        instantiate = nanny.instantiate

        async def instantiate_and_kill():
            status = await instantiate()
            if not os.path.exists(self.mark):
                os.kill(nanny.pid, 9)
                await nanny.process.stopped.wait()
                await nanny.scheduler.identity()  # The nanny learns of the death meanwhile.
                os.mkdir(self.mark)
            return status

        nanny.instantiate = instantiate_and_kill

with DepalmaCluster() as cluster, distributed.Client(cluster) as client:
    client.register_plugin(Kill())
    cluster.scale(1)
    while not os.path.exists(Kill.mark):
        client.nthreads()
    print(client.submit(abs, -3).result())
"""


def test_a_worker_that_dies_while_its_nanny_starts_is_replaced(python) -> None:
    done = python(DIES_WHILE_NANNY_STARTS)
    assert done.stdout == "3\n"
    assert re.search(r"Dask's worker 0 \(job \d+\) has failed, and starts again: .*signal 9", done.stderr)


def test_a_computation_fails_if_no_worker_can_start(python) -> None:
    done = python("""
import distributed
with DepalmaCluster(worker_options={"preload": "import os; os._exit(7)"}) as cluster:
    with distributed.Client(cluster) as client:
        future = client.submit(abs, -3)
        cluster.adapt(maximum=1)
        try:
            future.result()
        except distributed.CancelledError:
            print("cancelled")
""")
    assert done.stdout == "cancelled\n"
    assert re.search("failed 3 times to start.*exit code 7; the cluster is closed", done.stderr)


def test_run_fails_while_a_worker_is_missing_that_is_still_wanted(python) -> None:
    done = python("""
import dask, distributed
dask.config.set({"distributed.comm.timeouts.connect": "10s"})
with DepalmaCluster(1, hold=True) as cluster, distributed.Client(cluster) as client:
    try:
        client.run(abs, -1)
    except TimeoutError as error:
        print(error)
    cluster.scale(0)
    print(client.run(abs, -1))
""")
    assert re.fullmatch(r"Dask's `run` would miss 1 of the workers.*\n{}\n", done.stdout)


def test_a_data_frame_is_shuffled_whole_or_not_at_all(python) -> None:
    done = python("""
import dask.dataframe, distributed
frame = dask.dataframe.from_dict({"key": [number % 7 for number in range(1000)]}, npartitions=4)
with DepalmaCluster(2) as cluster, distributed.Client(cluster):
    print(len(frame.shuffle("key").compute()))
    try:
        frame.shuffle("key", shuffle_method="disk").compute()
    except TypeError as error:
        print(error)
""")
    assert re.fullmatch(r"1000\nDask shuffles this data through temporary files.*\n", done.stdout)


#: Prints each option that is neither refused, nor warned of, nor passed on to a job.
EACH_OPTION = """

from depalma.client.submission import specs
from depalma.client.options import FunctionOptions
from depalma.integrations import dask

refused = (*dask._REFUSED_OPTIONS, "preload")
for option in refused:
    try:
        DepalmaCluster(**{option: 1})
    except TypeError as error:
        assert option in str(error)
    else:
        print(option)
for option in ("nthraeds", "name"):
    try:
        DepalmaCluster(worker_options={option: 1})
    except TypeError as error:
        assert option in str(error)
    else:
        print(option)
idle = {"outputs": ["x"], "max_running": 1, "share": ["all"], "isolate": True}
idle |= {"stdout": "out", "stderr": "err"}
assert idle.keys() == dask._IDLE_OPTIONS.keys()
for option, value in idle.items():
    try:
        DepalmaCluster(**{option: value})
    except TypeError as error:
        assert option in str(error)
    else:
        print(option)
with DepalmaCluster(1, hold=True, retries=2, tags=["t"]) as cluster:
    worker = cluster.workers[0]._job.view()
    assert (worker.state, worker.asked.retries, worker.tags) == ("held", 2, ("t",)), worker

# All others are passed to the job of the scheduler, or to `submit_like`, which takes those of every job.
rest = FunctionOptions.__annotations__.keys() - {*idle, *refused, *dask._COMMON_OPTIONS}
print(*rest - specs.JobOptions.__annotations__.keys(), end="")
"""


def test_no_option_is_ignored_in_silence(python) -> None:
    done = python(EACH_OPTION)
    assert done.stdout == ""


def test_workers_come_back_after_a_restart(environment, tmp_path) -> None:
    """On a busy machine, this program often hangs on Dask's own cluster."""
    ours, told = run(ORIGINALS / "alone" / "restart.py", "depalma", tmp_path, environment)
    assert ours.exit_code == 0, told
    assert re.fullmatch(r"1 \w*CancelledError\nTrue\n3\n", ours.stdout)
