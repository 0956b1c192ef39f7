"""Workers of an initializer or of `setup` that end while no `shutdown` waits for them."""

from __future__ import annotations

import atexit
import os
import signal
import subprocess
import threading
import time
from functools import partial

import pytest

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


def test_the_worker_of_a_map_may_save_for_longer_than_its_grace_time(client, tmp_path, wait_until):
    def save_slowly():
        threading.main_thread().join()
        time.sleep(2)
        (tmp_path / "saved").touch()

    class Model:
        def setup(self):
            threading.Thread(target=save_slowly).start()

        def __call__(self, item):
            return item

    client.map(Model(), [1], grace_s=0.5)
    wait_until((tmp_path / "saved").exists, bool)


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
