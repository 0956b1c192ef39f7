"""Whatever a task does to its process, the next one on the same slot finds it as new."""

from __future__ import annotations

import os
import re
import signal
from pathlib import Path
from typing import Any

import cloudpickle
import psutil
import pytest

from depalma.client.functions import Pickled
from depalma.model import JobSpec, Payload
from tests.support.fake_leader import AgentProcess, FakeLeader, wait_until
from tests.support.source_tasks import Slot

pytestmark = pytest.mark.asyncio(loop_scope="module")

IMPORTS = "import builtins, decimal, gc, json, logging, os, random, resource, signal, socket, subprocess, sys, warnings"
STATEFUL = """
import collections, contextvars, functools, itertools, threading
LOCAL, CURRENT = threading.local(), contextvars.ContextVar("current")
NUMBER, NESTED, BYTES = 0, {"seen": []}, bytearray(2)
IDS, COUNTS, LARGE = itertools.count(), collections.Counter(), list(range(50_000))
class Config:
    debug = False
CONFIG = Config()
def remember(seen=[]):
    return seen
@functools.cache
def cached():
    return []
"""
NOTES = """
import functools, time
class Note:
    def __init__(self, path):
        self.file = open(path, "w")
        self.write = self.file.write
    def __del__(self):
        time.sleep(0.2)
        self.file.close()
@functools.cache
def opened(path):
    return Note(path)
"""


@pytest.fixture(scope="module")
def agent_settings() -> dict[str, Any]:
    return {"slots": 1}


@pytest.fixture(scope="module")
def slot(pair: tuple[FakeLeader, AgentProcess]) -> Slot:
    made = Slot(*pair)
    made.module("stateful", STATEFUL)
    return made


PUT_BACK = {
    "os.environ['API_KEY'] = 'x'": "os.environ.get('API_KEY')",
    "os.environ.clear()": "sorted(os.environ)",
    "os.putenv('API_KEY', 'x')": "subprocess.getoutput('echo $API_KEY')",
    "os.chdir('/')": "os.getcwd()",
    "os.umask(0o777)": "subprocess.getoutput('umask')",
    "signal.signal(signal.SIGTERM, print)": "signal.getsignal(signal.SIGTERM)",
    "signal.alarm(1000)": "signal.getitimer(signal.ITIMER_REAL)",
    "resource.setrlimit(7, (50, resource.getrlimit(7)[1]))": "resource.getrlimit(7)",
    "sys.stdout = None": "sys.stdout is sys.__stdout__",
    "os.dup2(os.open('/dev/null', os.O_WRONLY), 1)": "os.readlink('/proc/self/fd/1')",
    "os.close(1)": "os.path.exists('/proc/self/fd/1')",
    "os.system('(setsid sleep 1107 &)')": "open(f'/proc/self/task/{os.getpid()}/children').read()",
    "sys.path.insert(0, '/x')": "sys.path",
    "sys.setrecursionlimit(200); gc.disable()": "sys.getrecursionlimit(), gc.isenabled()",
    "warnings.simplefilter('error')": "str(warnings.filters)",
    "logging.basicConfig(level=10)": "logging.root.level, len(logging.root.handlers)",
    "socket.setdefaulttimeout(3)": "socket.getdefaulttimeout()",
    "random.seed(0)": "random.getstate()[1][:-1] == random.Random(0).getstate()[1][:-1]",
    "stateful.cached().append(1)": "stateful.cached()",
}
FOR_GOOD = {
    "sys.stdout.close()": "sys.stdout.closed",
    "sys.stdout = type(sys.stdout)(sys.stdout.detach())": "sys.stdout.line_buffering",
    "os.close(0)": "os.path.exists('/proc/self/fd/0')",
    "signal.pthread_sigmask(signal.SIG_BLOCK, [15])": "signal.pthread_sigmask(signal.SIG_BLOCK, [])",
    "import threading; threading.Timer(1000, print).start()": "len(os.listdir('/proc/self/task'))",
    "[os.dup(0) for _ in range(900)]": "len(os.listdir('/proc/self/fd')) > 100",
    "json.dumps = repr": "json.dumps('')",
    "builtins._left = 1": "hasattr(builtins, '_left')",
    "sys.modules['made_up'] = os": "'made_up' in sys.modules",
    "decimal.getcontext().prec = 3": "decimal.getcontext().prec",
    "logging.getLogger('a').addHandler(logging.NullHandler())": "len(logging.getLogger('a').handlers)",
    "stateful.NUMBER += 1": "stateful.NUMBER",
    "stateful.NESTED['seen'].append(1)": "stateful.NESTED",
    "stateful.COUNTS['a'] += 1; import colorsys": "stateful.COUNTS",
    "stateful.LOCAL.user = 1": "vars(stateful.LOCAL)",
    "stateful.CURRENT.set(1)": "stateful.CURRENT.get(0)",
    "stateful.LARGE.pop()": "len(stateful.LARGE)",
    "stateful.BYTES[0] = 1": "stateful.BYTES",
    "next(stateful.IDS)": "repr(stateful.IDS)",
    "stateful.Config.debug = True": "stateful.CONFIG.debug",
    "stateful.CONFIG.debug = True": "stateful.CONFIG.debug",
    "stateful.remember().append(1)": "stateful.remember()",
}


@pytest.mark.parametrize(("change", "look"), (PUT_BACK | FOR_GOOD).items(), ids=list(PUT_BACK | FOR_GOOD))
async def test_the_next_task_sees_nothing_of_it(slot: Slot, change: str, look: str) -> None:
    looks = f"{IMPORTS}, stateful; print('hello'); it = ({look}), os.getpid()"
    changes = f"{IMPORTS}, stateful; print('first'); {change}; it = {look}"

    (before, pid), during, (after, later_pid) = await slot.run(looks, changes, looks)

    assert before == after != during
    assert (pid == later_pid) == (change in PUT_BACK), slot.agent.log.read_text()[-300:]
    assert [(await slot.leader.ask_output((slot.job, n, 1))).data for n in (1, 2)] == [b"first\n", b"hello\n"]


async def test_a_task_that_moves_to_another_worker_counts_as_started_there(slot: Slot, tmp_path: Path) -> None:
    """Otherwise, the next agent would look for its files in the first worker's directory."""

    def noted_slots() -> set[str]:
        return {note.name.split("@")[1] for note in slot.agent.root.glob(f"running/{slot.job}.*")}

    (pid,) = await slot.run("it = os.getpid()")
    os.kill(pid, signal.SIGSTOP)
    await wait_until(lambda: psutil.Process(pid).status() == psutil.STATUS_STOPPED, "stop")  # or it might still read
    await slot.start(f"import time\nwhile not os.path.exists('{tmp_path}/done'): time.sleep(0.02)")
    try:
        first = await wait_until(noted_slots, "note")
        os.kill(pid, signal.SIGKILL)
        await wait_until(lambda: noted_slots() - first, "note of the next worker")
    finally:
        (tmp_path / "done").touch()
    assert (await slot.report()).outcome == "succeeded"


async def test_the_shortest_tasks_are_cleaned_up_after_too(slot: Slot) -> None:
    assert 0o777 not in await slot.calls(JobSpec(kind="function", function="os:umask"), [(0o777,)] * 10)
    assert not any(await slot.calls(JobSpec(kind="function", function="signal:alarm"), [(1000,)] * 10))


async def test_a_seed_does_not_decide_the_numbers_of_the_next_task(slot: Slot) -> None:
    drawn = await slot.run(*["import random; it = random.random(); random.seed(0)"] * 4)
    assert len(set(drawn)) == 4


async def test_what_the_importing_task_changes_is_seen_too(slot: Slot) -> None:
    slot.module("counts", "SEEN = []")
    assert await slot.run(*["import counts; counts.SEEN.append(1); it = counts.SEEN"] * 2) == [[1], [1]]
    assert await slot.run("import sched; sched.left = 1", "import sched; it = hasattr(sched, 'left')") == [None, False]
    assert "has changed 'sched.left'" in slot.agent.log.read_text()


async def test_what_an_import_sets_up_stays_with_its_module(slot: Slot) -> None:
    slot.module("sets_up", "import os, signal\nos.environ['READY'] = '1'\nsignal.signal(signal.SIGUSR1, print)")
    looks = "import sets_up, signal; it = os.getenv('READY'), os.getenv('MINE'), signal.getsignal(10), os.getpid()"

    first, second = await slot.run(f"os.environ['MINE'] = '1'; {looks}", looks)

    assert second == ("1", None, print, first[3])


async def test_ordinary_work_keeps_the_worker(slot: Slot) -> None:
    work = (
        "import asyncio, concurrent.futures as f, mimetypes, pickle, stateful, tempfile, uuid; it = os.getpid(); "
        "asyncio.run(asyncio.sleep(0)); tempfile.TemporaryFile().close(); mimetypes.guess_type('a.txt'); "
        "pickle.dumps(stateful.CONFIG); uuid.uuid4(); f.ThreadPoolExecutor().shutdown(); os.system('true')"
    )
    assert len(set(await slot.run(work, work, work))) == 1, slot.agent.log.read_text()[-300:]


async def test_a_lazy_import_is_no_change_but_something_in_its_place_is(slot: Slot) -> None:
    """Imports are lazy from Python 3.15 on."""
    slot.module("defers", "__lazy_modules__ = ['colorsys', 'wave']\nimport colorsys, wave")
    uses = "import defers; defers.colorsys.ONE_THIRD; it = os.getpid()"
    assert len(set(await slot.run(uses, uses, uses))) == 1, slot.agent.log.read_text()[-300:]
    _, found = await slot.run("import defers; defers.wave = 1", "import defers; it = defers.wave.__name__")
    assert found == "wave"


async def test_a_function_that_came_by_value_has_its_globals_as_they_were_sent(slot: Slot) -> None:
    script: dict[str, Any] = {"__name__": "__main__"}
    exec("n, seen = 0, []\ndef f():\n global n\n n += 1\n seen.append(n)\n return seen", script)
    spec = JobSpec(kind="function", function_pickle=Payload(inline=cloudpickle.dumps(script["f"])))
    assert await slot.calls(spec, [()] * 3) == [[1]] * 3
    assert [await slot.calls(spec, [()]) for _ in range(2)] == [[[1]]] * 2, "nor do jobs of one task share it"
    of_an_executor = Pickled(cloudpickle.dumps(script["f"]))
    assert await slot.calls(JobSpec(kind="function", function="operator:call"), [(of_an_executor,)] * 3) == [[1]] * 3


async def test_a_file_that_a_cache_holds_is_closed_before_its_task_is_reported(slot: Slot, tmp_path: Path) -> None:
    slot.module("notes", NOTES)
    await slot.run(f"import notes; notes.opened({str(tmp_path / 'note')!r}).write('all of it')")
    assert (tmp_path / "note").read_text() == "all of it"


async def test_a_job_may_ask_to_keep_its_state(slot: Slot) -> None:
    counts = "import stateful; stateful.NUMBER += 1; it = stateful.NUMBER"
    assert await slot.run(counts, counts, keep_state=True) == [1, 2]
    assert await slot.run(counts) == [1]


async def test_users_and_environments_have_their_own_workers(slot: Slot) -> None:
    slot.module("mode", "import os\nMODE = os.environ['MODE']")
    looks = "import mode; it = mode.MODE, os.getpid()"
    jobs = [("ann", "a"), ("bob", "a"), ("ann", "b"), ("ann", "a")]  # by the last, the first worker has made room

    seen = [(await slot.run(looks, user=user, env={"MODE": mode}))[0] for user, mode in jobs]

    assert [mode for mode, _ in seen] == [mode for _, mode in jobs]
    assert len({pid for _, pid in seen[:3]}) == 3


@pytest.mark.parametrize("isolate", [False, True])
async def test_a_module_reads_the_variables_of_its_own_task(slot: Slot, isolate: bool) -> None:
    env = slot.agent.install(f"rank{isolate}", "import os\nRANK = os.environ.get('DEPALMA_TASK_INDEX')")
    assert await slot.run(*[f"from rank{isolate} import RANK as it"] * 3, isolate=isolate, env=env) == ["0", "1", "2"]


async def test_isolated_tasks_have_fresh_random_state_and_working_threads(slot: Slot) -> None:
    slot.module("dice", "import random\nFRESH, SEEDED = random.Random(), random.Random(1)")
    env = slot.agent.install(
        "pool", "import concurrent.futures as f\nPOOL = f.ThreadPoolExecutor(1)\nPOOL.submit(int).result()"
    )
    slot.module("game", "from dice import *\nfrom pool import *")
    plays = "from game import *; it = POOL.submit(FRESH.random).result(20), SEEDED.random(); sys.stdout.close()"

    fresh, seeded = zip(*await slot.run(*[plays] * 8, env=env, isolate=True, user="cy"), strict=True)

    assert (len(set(fresh)), len(set(seeded))) == (8, 1)
    assert await slot.run("it = 'concurrent.futures' in sys.modules", env=env, isolate=True, user="cy") == [True]


async def test_an_installed_library_stays_warm_and_its_generators_are_fresh(slot: Slot) -> None:
    env = slot.agent.install(
        "noise",
        "import random, numpy.random as n\nALL = random.Random(), (A := n.default_rng()), n, (B := n.default_rng(1))",
    )
    draws = "warm = 'noise' in sys.modules; import noise; it = warm, *(g.random() for g in noise.ALL)"

    warm, *drawn = zip(*await slot.run(*[draws] * 4, isolate=True, env=env, user="di"), strict=True)

    assert warm == (False, True, True, True)
    assert [len(set(numbers)) for numbers in drawn] == [4, 4, 4, 1]


@pytest.mark.parametrize(
    ("fields", "threads"),
    [
        ({"cpus": 0.5}, "1 1 1"),
        ({"cpus": 3}, "3 3 3"),
        ({"env": {"OMP_NUM_THREADS": "5", "MKL_NUM_THREADS": "2"}}, "5 5 2"),
    ],
)
async def test_threads_match_cores(slot: Slot, fields: dict[str, Any], threads: str) -> None:
    line = "echo -n $OMP_NUM_THREADS $OPENBLAS_NUM_THREADS $MKL_NUM_THREADS"
    assert await slot.run(f"it = os.popen({line!r}).read()", **fields) == [threads]
    job = slot.new_job()
    await slot.leader.run(JobSpec(kind="command", argv=("sh", "-c", line), **fields), job=job)
    assert (await slot.leader.ask_output((job, 0, 1))).data.decode() == threads


@pytest.mark.parametrize(
    ("change", "look"),
    [("json.decoder.NaN = 1", "json.decoder.NaN == 1"), ("huge.DATA[7] = 1", "huge.DATA[7] == 1")],
)
async def test_the_next_job_sees_nothing_even_when_the_time_budget_is_used_up(
    slot: Slot, change: str, look: str
) -> None:
    slot.module("huge", "DATA = bytearray(8_000_000)")
    await slot.start(*["import huge, json"] * 500, f"import huge, json; {change}", user="eve")
    await slot.report(500)

    assert await slot.run(f"import huge, json; it = {look}", user="eve") == [False]


async def test_standard_modules_are_not_patched(slot: Slot) -> None:
    looks = (
        "import resource, signal; functions = os.putenv, os.umask, os.urandom, signal.alarm, resource.setrlimit; "
        "it = {type(each).__name__ for each in functions}, type(os.environ).__module__"
    )
    assert await slot.run(looks) == [({"builtin_function_or_method"}, "os")]


async def test_every_kind_of_import_keeps_the_worker_and_its_real_loader(slot: Slot) -> None:
    slot.module("namespace/inner", "import os\nLOADER = type(__spec__.loader).__name__\nCOPY = dict(os.environ)")
    slot.module("needs_missing", "import there_is_no_such_module")
    imports = """
import contextlib, namespace.inner, pkgutil, cmath, xml.dom.minidom
with contextlib.suppress(ImportError):
    import needs_missing
assert pkgutil.get_data("wsgiref", "util.py")
it = os.getpid(), namespace.inner.LOADER, type(namespace.__loader__).__name__
"""
    first, second = await slot.run(imports, imports)

    assert first == second, slot.agent.log.read_text()[-300:]
    assert first[1:] == ("SourceFileLoader", "NamespaceLoader")


async def test_the_traceback_of_an_import_shows_only_the_users_frames(slot: Slot) -> None:
    slot.module("divides", "1 / 0")
    await slot.start("import divides")

    files = re.findall(r'([^/"]+)", line', (await slot.report()).error)

    assert files == ["<string>", "<string>", "divides.py"]


async def test_a_profiler_that_is_left_running_does_not_reach_the_next_task(slot: Slot) -> None:
    profiles = (
        "import cProfile, tracemalloc; it = sys.getprofile(), tracemalloc.is_tracing(); "
        "cProfile.Profile().enable(); tracemalloc.start()"
    )
    assert await slot.run(profiles, profiles) == [(None, False)] * 2


UNFORKABLE = {
    "native_thread": "import ctypes as c\nC = c.CDLL(None)\nC.pthread_create((c.c_long * 1)(), None, C.pause, None)",
    "open_device": "DEVICE = open('/dev/zero')",
    "reads_gpus": "SEEN = os.getenv('CUDA_VISIBLE_DEVICES'); os.environ.copy()",
}


@pytest.mark.parametrize("name", UNFORKABLE)
async def test_a_library_that_a_fork_would_break_is_imported_by_each_task(slot: Slot, name: str) -> None:
    installed = slot.agent.root.parent / "dist-packages"
    installed.mkdir(exist_ok=True)
    (installed / f"{name}.py").write_text(f"import os\nPID = os.getpid()\n{UNFORKABLE[name]}")
    is_own_import = f"import {name}; it = {name}.PID == os.getpid()"

    assert await slot.run(*[is_own_import] * 3, isolate=True, env={"PYTHONPATH": str(installed)}) == [True] * 3


async def test_a_module_that_draws_at_import_draws_for_each_isolated_task(slot: Slot) -> None:
    slot.module("run_id", "import uuid\nID = uuid.uuid4().hex")
    assert len(set(await slot.run(*["from run_id import ID as it"] * 3, isolate=True, user="cy"))) == 3


async def test_a_setting_of_the_last_of_many_short_tasks_does_not_reach_the_next_job(slot: Slot) -> None:
    umask = JobSpec(kind="function", function="os:umask", user="flo")
    (clean,) = await slot.run("it = os.umask(0); os.umask(it)", user="flo")
    await slot.calls(umask, [(clean,)] * 20 + [(0o777,)])

    assert await slot.calls(umask, [(clean,)]) == [clean]

    await slot.calls(
        JobSpec(kind="function", function="os:putenv", user="gil"), [("OMP_NUM_THREADS", "1")] * 20 + [("LEFT", "1")]
    )
    assert await slot.run("it = os.popen('echo -n $LEFT').read()", user="gil") == [""]
