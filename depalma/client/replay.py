"""`run_here`: downloads what the cluster stores of a call, and runs that in this process (shipping/replay.py)."""

from __future__ import annotations

import pickle
import tempfile
from pathlib import Path
from typing import Any

from depalma.client import api_call
from depalma.client.api_call import ApiCall
from depalma.client.decoding import decoded
from depalma.client.http.connections import ConnectionPool
from depalma.client.results.download import download
from depalma.client.results.task_outcome import error_of
from depalma.client.routes import jobs as job_routes
from depalma.client.transfers import blobs
from depalma.errors import HostMismatch, Rejected
from depalma.model import Payload
from depalma.model.api.job_views import StoredCall
from depalma.model.protocols.results import TaskResult
from depalma.shipping import bundle, replay, results


def run_here(connections: ConnectionPool, task: str) -> Any:
    """Runs the call of a task, named like `42.7`, and returns its value. The client may be closed.

    Errors: what the call raises; HostMismatch; Rejected (not_authorised, no_result, not_finished, result_gone).
    """
    with tempfile.TemporaryDirectory(prefix="depalma-call-") as root:
        with connections.temporary() as pool:
            parts = api_call.run(_fetch(task, root), pool.call)
        return replay.run(task, root, *parts)


def _fetch(task: str, root: str) -> ApiCall[tuple[list[str], str | bytes, bytes, bytes]]:
    """Puts a call's attachments into the directory `root`, and returns the further arguments of `replay.run`."""
    call = decoded((yield from job_routes.task_call(task)), StoredCall)
    if call.python not in ("", results.PYTHON):  # Its bytecode could crash this interpreter.
        raise HostMismatch(f"task {task} needs Python {call.python}, but this program runs on {results.PYTHON}")
    cache = Path(root, "blobs", "cache")
    cache.mkdir(parents=True)
    try:
        for digest in {*call.code, *call.data}:
            with (cache / digest).open("wb") as file:
                yield from blobs.download(Payload(digest=digest), file.write)
        function = bytearray()
        yield from blobs.download(call.function_pickle or Payload(), function.extend)
    except Rejected as error:
        if error.code != "unknown_blob":
            raise
        why = "they stay while a task can be retried, or if its job has keep=True"
        raise Rejected(f"the code or data of task {task} are no longer kept: {why}", code="result_gone") from None
    table: dict[int, bytes | str] = {}
    for source in call.sources:
        known = TaskResult(source.task, "succeeded", result=source.result, on_host_only=source.on_host_only)
        ended, data = yield from download(source.job, known)
        if ended.state != "succeeded" or data is None:  # It was lost, and has failed when it was computed again.
            raise error_of(source.job, ended, data)
        table[source.key] = source.result.digest or source.result.inline
        if source.result.digest:
            (cache / source.result.digest).write_bytes(data)
    for digest in call.code:
        bundle.unpack((cache / digest).read_bytes(), f"{root}/{digest}")
    bundles = [f"{root}/{digest}" for digest in call.code]
    return bundles, call.function or bytes(function), call.argument, pickle.dumps(table)
