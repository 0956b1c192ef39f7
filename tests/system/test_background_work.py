"""A caller learns of work that its function has left running, since that is stopped."""

from __future__ import annotations

import pytest

from depalma import Client
from tests.system.one_master import small_cluster  # noqa: F401

IMPORTS = "import concurrent.futures as futures, multiprocessing, os, signal, subprocess, threading\n"


def warnings_of(client: Client, caplog, code: str, *, isolate: bool) -> list[str]:
    job = client.map(lambda text: exec(text, {}), [IMPORTS + code] * 2, isolate=isolate, echo=False)
    assert list(job.results()) == [None, None]
    return [message for message in caplog.messages if f"task {job.id}." in message]


@pytest.mark.parametrize("isolate", [False, True])
@pytest.mark.parametrize(
    ("code", "named"),
    [
        ("threading.Thread(target=signal.pause, name='saver').start()", "the thread saver"),
        ("type('CopyManagerThread', (threading.Thread,), {})(target=signal.pause, name='copy').start()", "thread copy"),
        ("futures.ThreadPoolExecutor(1, 'uploads').submit(signal.pause)", "the thread uploads_0"),
        ("multiprocessing.Process(target=signal.pause, name='plot').start()", "the process plot"),
        (
            "subprocess.Popen('echo; sleep 1000; :', shell=True, stdout=subprocess.PIPE).stdout.read(1)",
            "the program sh",
        ),
    ],
)
def test_the_caller_is_warned_once(client, caplog, code, named, isolate):
    (warning,) = warnings_of(client, caplog, code, isolate=isolate)
    assert named in warning


@pytest.mark.parametrize("isolate", [False, True])
@pytest.mark.parametrize(
    "code",
    [
        "threading.Thread(target=signal.pause, daemon=True).start()",
        "os.kept = futures.ThreadPoolExecutor(); os.kept.submit(int).result()",
        "os.kept = multiprocessing.Pool(1); os.kept.apply(int)",
        "import joblib; joblib.Parallel(2)([joblib.delayed(int)()])",
        "os.kept = multiprocessing.Manager()",
        "subprocess.run(['true'])",
    ],
)
def test_daemons_and_idle_pools_cause_no_warning(client, caplog, code, isolate):
    assert warnings_of(client, caplog, code, isolate=isolate) == []
