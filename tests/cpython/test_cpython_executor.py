"""The interpreter's own tests of `ProcessPoolExecutor`, with our executor in its place, durable and not.

Every test of a process pool in `test.test_concurrent_futures` runs, unless LEFT_OUT says why not. (The rest of that
package is about thread pools, or uses no executor.)
"""

from __future__ import annotations

import pkgutil
import time
import unittest
from collections.abc import Iterator
from importlib import import_module

import pytest
from test import test_concurrent_futures as package
from test.test_concurrent_futures import util

from depalma import Executor, LocalCluster
from tests.system.calm import CALM, START_S

#: Why → the tests, or their class.
LEFT_OUT = {
    "looks at the processes, threads or pipes of the pool, through private attributes": (
        "test_killed_child", "test_saturation", "test_idle_process_reuse_one", "test_idle_process_reuse_multiple",
        "test_processes_terminate", "test_context_manager_shutdown", "test_del_shutdown", "test_shutdown_no_wait",
        "test_python_finalization_error", "test_gh105829_should_not_deadlock_if_wakeup_pipe_full",
        "test_shutdown_deadlock_pickle", "test_max_tasks_per_child",
        "test_max_tasks_per_child_defaults_to_spawn_context",
    ),
    "wants a broken pool; here a call or a value that cannot be unpickled fails with its own error": (
        "test_exit_at_task_unpickle", "test_error_at_task_unpickle",
        "test_error_during_result_unpickle_in_result_handler", "test_exit_during_result_unpickle_in_result_handler",
    ),
    "starts a program that imports its executor from concurrent.futures; see tests/system/test_client_lifetime.py": (
        "test_interpreter_shutdown", "test_submit_after_interpreter_shutdown", "test_hang_gh83386",
    ),
    "wants running calls to finish; here cancel_futures stops them too": ("test_cancel_futures",),
    "wants a private class as the cause; here it is JobFailed, and the traceback is a note": ("test_traceback",),
    "shares a manager or a queue of multiprocessing with the workers, which are not children here": (
        "test_ressources_gced_in_workers", "ProcessPoolSpawnFailingInitializerTest",
    ),
    "wants PicklingError; here a result that cannot be pickled is a RuntimeError that names it": (
        "test_error_during_result_pickle_on_worker",
    ),
    "only for Windows": ("test_max_workers_too_large",),
}  # fmt: skip


def _tests() -> Iterator[object]:
    left_out = {name for names in LEFT_OUT.values() for name in names}
    for module in pkgutil.iter_modules(package.__path__):
        for case in vars(import_module(f"{package.__name__}.{module.name}")).values():
            if isinstance(case, type) and {unittest.TestCase, util.ProcessPoolSpawnMixin} <= set(case.__mro__):
                for name in unittest.defaultTestLoader.getTestCaseNames(case):
                    if left_out.isdisjoint((name, case.__name__)):
                        yield pytest.param(case, name, id=f"{module.name}.{name}")


TESTS = list(_tests())


class DirectExecutor(Executor):
    def __init__(self, *args, **options) -> None:
        super().__init__(*args, durable=False, **options)


@pytest.fixture(scope="module", autouse=True)
def _cluster() -> Iterator[None]:
    slots = util.ExecutorMixin.worker_count
    with LocalCluster(masters=1, agents=1, slots=slots, settings=CALM, start_s=START_S) as cluster:
        with cluster.client() as client:  # some tests give a call only a second: their modules take longer to import
            client.map(lambda _: util.create_future() and time.sleep(0.1), range(slots)).wait(60)
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("DEPALMA_MASTERS", ",".join(cluster.masters))
            patch.setenv("DEPALMA_TOKEN_FILE", cluster.token_file)
            yield


def test_they_are_found() -> None:
    assert len(TESTS) >= 25


@pytest.mark.parametrize("durable", [True, False], ids=["durable", "direct"])
@pytest.mark.parametrize(("case", "name"), TESTS)
def test_of_the_interpreter(case: type[unittest.TestCase], name: str, durable: bool, monkeypatch) -> None:
    monkeypatch.setattr(util.ProcessPoolSpawnMixin, "executor_type", Executor if durable else DirectExecutor)
    result = unittest.TestResult()
    case(name).run(result)
    problems = [text for _, text in (*result.errors, *result.failures, *result.skipped)]
    assert not problems, "\n".join(problems)
