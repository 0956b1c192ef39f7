"""Shared by all tests: a test that leaves a process or a thread behind fails the run."""

from __future__ import annotations

import gc
import os
import signal
import ssl
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from uuid import uuid4

import psutil
import pytest

from depalma.deploy.local.forked_daemons import DaemonForkServer
from tests.support.seeds import SEED

#: Inherited by every process that a test starts, so that those that left our process tree are found too.
MARK = "DEPALMA_TEST_RUN"
#: Under this name a worker of pytest-xdist tells what its tests have left behind.
LEFT = "depalma_left_behind"
GRACE_S = 20.0

# Whoever starts the tests in the background may have these ignored, which every process started here would inherit.
for _number in (signal.SIGINT, signal.SIGQUIT, signal.SIGHUP):
    if signal.getsignal(_number) is signal.SIG_IGN:
        signal.signal(_number, signal.default_int_handler if _number is signal.SIGINT else signal.SIG_DFL)
signal.pthread_sigmask(signal.SIG_SETMASK, ())  # nor blocked ones: `perf` blocks SIGWINCH

# Importing aiohttp loads all public CAs twice, a seventh of a daemon's start. Here only pip needs them.
if _cas := ssl.get_default_verify_paths().cafile:
    os.environ.setdefault("PIP_CERT", _cas)
os.environ["SSL_CERT_FILE"] = os.devnull
# Tests of projects use the Pythons of this machine.
os.environ["UV_PYTHON_DOWNLOADS"] = "never"
# The agents of tests take no locks at the logind of the machine that runs them.
os.environ["DBUS_SYSTEM_BUS_ADDRESS"] = f"unix:path={os.devnull}"
# Containers set it and users do not; it would hide what goes wrong with buffered streams.
os.environ.pop("PYTHONUNBUFFERED", None)
# The caller's value may stand for "no limit", and the library of the Hugging Face Hub fails at more than 24 days.
os.environ["HF_HUB_ETAG_TIMEOUT"] = "300"

gc.set_threshold(20_000)
_mark = uuid4().hex
os.environ[MARK] = _mark
#: A fixture of the session may first be needed while a module has changed the environment.
_ENVIRONMENT_AT_START = dict(os.environ)


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    """Gives Hypothesis our seed, before its own plugin reads the option."""
    if config.getoption("hypothesis_seed", None) is None:
        config.option.hypothesis_seed = str(SEED)


def pytest_collection_finish() -> None:
    """Keeps the garbage collector from going through all modules and tests again and again."""
    gc.freeze()


def _wait_until_empty(look: Callable[[], list[str]]) -> list[str]:
    """Returns what is still there after the grace time."""
    deadline = time.monotonic() + GRACE_S
    while True:
        left = look()
        if not left or time.monotonic() > deadline:
            return left
        time.sleep(0.05)


def _children() -> list[psutil.Process]:
    """Returns our own children; psutil would go through all processes of the machine for that."""
    try:
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    except ChildProcessError:
        return []  # as in most tests
    try:
        lists = [Path(f"/proc/self/task/{thread}/children").read_text() for thread in os.listdir("/proc/self/task")]
        return [psutil.Process(int(pid)) for pids in lists for pid in pids.split()]
    except OSError, psutil.NoSuchProcess:  # one has just ended, or the kernel has no such lists
        return psutil.Process().children()


def _describe(process: psutil.Process) -> str:
    try:
        return f"{process.pid} {' '.join(process.cmdline())[:200]}"
    except psutil.Error:
        return f"{process.pid} (ended)"


@pytest.fixture(autouse=True)
def _no_leaked_process() -> Iterator[None]:
    """Fails a test whose own processes outlive it; those of fixtures with a wider scope may stay."""
    if not os.environ.get(MARK):  # a test that changed the environment must not blind the check
        os.environ[MARK] = _mark
    before = set(_children())
    yield

    def left() -> list[str]:
        return [_describe(child) for child in _children() if child not in before]

    leaked = _wait_until_empty(left)
    assert not leaked, "processes left behind:\n  " + "\n  ".join(leaked)


@pytest.fixture(autouse=True, scope="module")
def _no_leaked_thread() -> Iterator[None]:
    """Fails a module whose threads outlive it."""
    before = set(threading.enumerate())
    yield

    def left() -> list[str]:
        return [thread.name for thread in threading.enumerate() if thread.is_alive() and thread not in before]

    leaked = _wait_until_empty(left)
    assert not leaked, f"threads left behind: {leaked}"


class _SharedForkServer(DaemonForkServer):
    def close(self) -> None:
        """Stays for the next cluster."""


@pytest.fixture(scope="session")
def fork_server() -> Iterator[DaemonForkServer]:
    """One process from which tests fork masters and agents: imports are most of a daemon's start."""
    server = _SharedForkServer(_ENVIRONMENT_AT_START)
    yield server
    DaemonForkServer.close(server)


@pytest.fixture
def hanging(tmp_path: Path) -> Iterator[Path]:
    """A directory on a file system that answers nobody; who waits for it is let go when the test is over. The process
    ids of these are in the file `hanging.waiting` beside it, a line each."""
    if os.geteuid() != 0:
        pytest.skip("a file system that hangs needs root")
    if not os.path.exists("/dev/fuse"):
        pytest.skip("this kernel has no FUSE")
    directory = tmp_path / "hanging"
    directory.mkdir()
    directory.with_name("hanging.waiting").touch()
    program = [sys.executable, str(Path(__file__).with_name("hanging_mount.py")), str(directory)]
    with subprocess.Popen(program, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as server:
        try:
            assert server.stdout is not None
            assert server.stderr is not None
            if not server.stdout.readline():
                problem = server.stderr.read().decode()
                assert "Operation not permitted" in problem, problem
                pytest.skip(f"nothing may be mounted here: {problem}")
            yield directory
        finally:
            server.kill()  # its connection is aborted with it
            server.wait()
            subprocess.run(["umount", "-l", str(directory)], check=False, capture_output=True)


def _marked_processes() -> dict[psutil.Process, str]:
    """Returns what this run has started and still runs, with the test during which each was started."""
    found = {}
    for process in psutil.process_iter():
        try:
            environment = process.environ()
        except psutil.Error:
            continue  # it ended meanwhile, or it is another user's: not one of ours
        if process.pid != os.getpid() and environment.get(MARK) == _mark:
            found[process] = environment.get("PYTEST_CURRENT_TEST", "").rpartition(" (")[0] or "a test without a name"
    return found


def pytest_sessionfinish(session: pytest.Session) -> None:
    """Finds what left our process tree (daemons), ends it, and fails the tests that started it."""
    if hasattr(session.config, "workerinput") or not session.config.getoption("numprocesses", None):
        _wait_until_empty(lambda: list(map(_describe, _marked_processes())))
        left = [(test, _describe(process)) for process, test in _marked_processes().items()]
        for process in _marked_processes():
            process.kill()
        if hasattr(session.config, "workeroutput"):
            session.config.workeroutput[LEFT] = left
        elif left:
            _report_left(session.config, left)
            session.exitstatus = pytest.ExitCode.TESTS_FAILED


@pytest.hookimpl(optionalhook=True)
def pytest_testnodedown(node: Any) -> None:
    """A worker of pytest-xdist has ended and tells what its tests have left behind."""
    _report_left(node.config, getattr(node, "workeroutput", {}).get(LEFT, []))


def _report_left(config: pytest.Config, left: list[tuple[str, str]]) -> None:
    for test, process in left:
        why = f"process left behind by the run: {process}"
        where = (test.partition("::")[0], None, test)
        report = pytest.TestReport(test, where, {}, outcome="failed", longrepr=why, when="teardown")
        config.hook.pytest_runtest_logreport(report=report)
