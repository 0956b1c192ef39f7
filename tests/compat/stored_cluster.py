"""A cluster of real processes whose directory can be packed, moved and opened again.

The masters are three machines in miniature: each has a loopback address of its own, on which nothing else listens, so
that their addresses, which are part of what is stored, hold wherever the directory is opened. One such cluster runs at
a time on a machine. Only documented programs, files and routes are used: other releases have them too.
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
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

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
START_S = 60.0


def wait_until(look: Callable[[], Any], within_s: float = START_S) -> Any:
    """Returns what `look` returns once that is true; fails with what it returned last.

    Not that of `chaos.waiting`, which needs today's package.
    """
    deadline = time.monotonic() + within_s
    while not (seen := look()):
        assert time.monotonic() < deadline, f"not within {within_s:g} s: {look.__doc__ or look}: {seen!r}"
        time.sleep(0.02)
    return seen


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

        wait_until(taken, 110.0)
        deaf.bind(DEAF)
        yield


class StoredCluster:
    """The daemons of a directory; leaving the context ends them all."""

    def __init__(self, directory: Path) -> None:
        self.folder = directory
        self.token = (directory / "secrets" / "token").read_text().strip()
        self._running: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, *names: str) -> None:
        """Starts masters (`m…`) and agents (`h…`); does not wait for them."""
        for name in names:
            which = ["depalma.master", "--id"] if name in MASTERS else ["depalma.remote", "--name"]
            program = [sys.executable, "-m", which[0], "--config", CLUSTER_FILE, which[1], name]
            driver = {"LD_LIBRARY_PATH": str(self.folder / DRIVER)} if name == "h1" else {}
            with (self.folder / f"{name}.log").open("ab") as log:
                self._running[name] = subprocess.Popen(
                    program, cwd=self.folder, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True,
                    env=os.environ | driver,
                )  # fmt: skip

    def end(self, *names: str, by: int = signal.SIGTERM) -> None:
        """Signals them all and returns when they are gone."""
        ending = [self._running.pop(name) for name in names if name in self._running]
        for process in ending:
            process.send_signal(by)
        for process in ending:
            process.wait(30.0)

    def log(self, name: str) -> str:
        """Returns the end of what a daemon has said."""
        return (self.folder / f"{name}.log").read_text(errors="replace")[-3000:]

    def __enter__(self) -> StoredCluster:
        return self

    def __exit__(self, *_: object) -> None:
        agents = [name for name in self._running if name not in MASTERS]
        self.end(*agents)
        self.end(*self._running)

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
            if time.monotonic() > deadline or all(process.poll() is not None for process in self._running.values()):
                raise AssertionError("\n".join([f"{method} {path}: {problem}", *map(self._last_words, MASTERS)]))
            time.sleep(0.05)

    def _last_words(self, name: str) -> str:
        process = self._running.get(name)
        state = "is not started" if process is None else f"ended with {process.poll()}" if process.poll() else "runs"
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
