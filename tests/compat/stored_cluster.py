"""A cluster of real processes whose directory can be packed, moved and opened again.

The masters are three machines in miniature: each has a loopback address of its own, on which nothing else listens, so
that their addresses, which are part of what is stored, hold wherever the directory is opened. One such cluster runs at
a time on a machine.
"""

from __future__ import annotations

import contextlib
import json
import os
import signal
import socket
import subprocess
import sys
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

from chaos import waiting
from depalma.deploy.local.forked_daemons import DaemonForkServer
from tests.compat.daemons import Daemon, end_daemons, start_daemon
from tests.support.gpus import Device

MASTERS = {"m1": "127.86.0.1", "m2": "127.86.0.2", "m3": "127.86.0.3"}
PORT, RAFT_PORT = 7470, 7471
#: Where the stored webhook delivers to. The port is held and nobody listens there.
DEAF = ("127.86.0.9", 7470)
#: The stored cluster's mail server. Mail waits in the outbox until a test starts one there.
SMTP = ("127.86.0.9", 7425)
CLUSTER_FILE = "cluster.yaml"
#: The directory in which h1 looks for the stand-in for NVIDIA's driver, and the card that it has had since 0.4.
DRIVER, CARD = "driver", Device("GPU-stored", "NVIDIA A100-SXM4-80GB", 80)
#: While the reads are compared, no leader is replaced, and no host becomes suspect before its stored lease has ended.
CALM = {"lease_s": 600.0, "election_s": [2.0, 3.0]}
START_S = 60.0
wait_until = partial(waiting.wait_until, within_s=START_S, what="the stored cluster", every_s=0.05)


@contextlib.contextmanager
def alone() -> Iterator[None]:
    """Waits until no other such cluster runs on this machine, and keeps others waiting."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as turn, socket.socket() as deaf:

        def taken() -> bool:
            try:
                turn.bind("\0depalma-stored-cluster")  # the kernel frees the name when its holder ends, however it ends
            except OSError:
                return False
            return True

        wait_until(taken, within_s=110.0, what="the other stored cluster has ended")
        deaf.bind(DEAF)
        yield


class StoredCluster:
    """The daemons of a directory; leaving the context ends them all."""

    def __init__(self, directory: Path, fork_server: DaemonForkServer | None = None) -> None:
        self._fork_server = fork_server
        self.folder = directory
        self.token = (directory / "secrets" / "token").read_text().strip()
        self._running: dict[str, Daemon] = {}

    def start(self, *names: str) -> None:
        """Starts masters (`m…`) and agents (`h…`); does not wait for them."""
        for name in names:
            driver = {"LD_LIBRARY_PATH": str(self.folder / DRIVER)} if name == "h1" else {}
            log = self.folder / f"{name}.log"
            self._running[name] = start_daemon(
                name, Path(CLUSTER_FILE), self.folder, os.environ | driver, log, self._fork_server
            )

    def end(self, *names: str, by: int = signal.SIGTERM) -> None:
        """Signals them all and returns when they are gone."""
        end_daemons([self._running[name] for name in names], by)
        for name in names:
            del self._running[name]

    def log(self, name: str) -> str:
        """Returns the end of what a daemon has said."""
        return (self.folder / f"{name}.log").read_text(errors="replace")[-3000:]

    def __enter__(self) -> StoredCluster:
        return self

    def __exit__(self, *_: object) -> None:
        agents = [name for name in self._running if name not in MASTERS]
        try:
            self.end(*agents)
            self.end(*self._running)
        finally:
            self.end(*self._running, by=signal.SIGKILL)

    # ------------------------------------------------------------ HTTP

    @property
    def urls(self) -> list[str]:
        """The masters' base URLs."""
        return [f"http://{host}:{PORT}" for host in MASTERS.values()]

    def send(self, method: str, path: str, body: object = None, headers: dict[str, str] | None = None) -> Any:
        """Returns status, headers and bytes of the answer of any master that knows a leader."""
        data = body if isinstance(body, bytes) or body is None else json.dumps(body).encode()
        key = {} if method == "GET" else {"Idempotency-Key": os.urandom(8).hex()}
        headers = {"Authorization": f"Bearer {self.token}", **key, **(headers or {})}
        deadline = time.monotonic() + START_S
        while True:
            for url in self.urls:
                request = urllib.request.Request(url + path, data, headers, method=method)
                try:
                    with urllib.request.urlopen(request, timeout=30.0) as answer:
                        return answer.status, answer.headers, answer.read()
                except urllib.error.HTTPError as error:
                    with error:
                        if error.code not in (421, 503):
                            return error.code, error.headers, error.read()
                        problem = f"{error.code} {error.read().decode()}"
                except OSError as error:
                    problem = str(error)
            has_crashed = any(process.poll() is not None for process in self._running.values())
            if has_crashed or time.monotonic() > deadline:
                failure = AssertionError if has_crashed else waiting.TooLate
                raise failure("\n".join([f"{method} {path}: {problem}", *map(self._last_words, self._running)]))
            time.sleep(0.05)

    def _last_words(self, name: str) -> str:
        code = self._running[name].poll()
        state = "runs" if code is None else f"ended with {code}"
        return f"{name} {state}; its log ends:\n{self.log(name)}"

    def call(self, method: str, path: str, body: object = None) -> Any:
        """Returns the JSON of an answer that is no error."""
        status, _, data = self.send(method, path, body)
        assert status < 300, f"{method} {path}: {status} {data.decode()}"
        return json.loads(data)

    def get(self, path: str, **query: object) -> Any:
        """Does it for a read."""
        return self.call("GET", path + ("?" + urllib.parse.urlencode(query) if query else ""))

    def ctl(self, *words: str) -> str:
        """Returns what depalmactl printed; fails with what it said when it did not end well."""
        token = str(self.folder / "secrets" / "token")
        program = [sys.executable, "-m", "depalma.ctl", "--masters", ",".join(self.urls), "--token-file", token, *words]
        done = subprocess.run(program, capture_output=True, text=True, timeout=120, check=False)
        assert done.returncode == 0, f"depalmactl {' '.join(words)}: {done.returncode}\n{done.stderr}"
        return done.stdout
