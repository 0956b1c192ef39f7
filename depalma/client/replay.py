"""`run_here`: downloads what the cluster stores of a call, and runs that in this process (shipping/replay.py)."""

from __future__ import annotations

import os
import pickle
import tempfile
from pathlib import Path
from typing import Any

from depalma.client import api_call
from depalma.client.api_call import ApiCall
from depalma.client.decoding import decoded
from depalma.client.http.connections import ConnectionPool
from depalma.client.routes import jobs as job_routes
from depalma.client.transfers import blobs, trees
from depalma.common.files import merging, task_files, walker
from depalma.common.files.writer import copy_project
from depalma.errors import HostMismatch, Rejected
from depalma.model import Payload
from depalma.model.api.job_views import StoredCall
from depalma.model.attempts import in_task
from depalma.shipping import bundle, replay, results

#: The call gets none of these, or it could act as a task, also as the one from which `run_here` was called.
_OF_A_RUNNING_TASK = in_task.AGENT_SOCKET, in_task.REPORT_DIRECTORY, in_task.CHECKPOINT_VARIABLE


def run_here(connections: ConnectionPool, task: str) -> Any:
    """Runs the call of a task, named like `42.7`, and returns its value. The client may be closed.

    Errors: what the call raises; HostMismatch; Rejected (not_authorised, no_result, not_finished, result_gone).
    """
    with tempfile.TemporaryDirectory(prefix="depalma-call-") as root:
        with connections.temporary() as pool:
            call = api_call.run(_fetch(task, root), pool.call)
        return replay.run(task, root, call)


def _fetch(task: str, root: str) -> ApiCall[replay.Call]:
    """Downloads a call, and puts its attachments and its scratch directory into the directory `root`."""
    call = decoded((yield from job_routes.task_call(task)), StoredCall)
    if call.python not in ("", results.PYTHON):  # Its bytecode could crash this interpreter.
        raise HostMismatch(f"task {task} needs Python {call.python}, but this program runs on {results.PYTHON}")
    if call.cwd and not (os.path.isdir(call.cwd) and call.cwd_inode in (0, os.stat(call.cwd).st_ino)):
        raise HostMismatch(f"task {task} runs in {call.cwd}, but this machine has no such directory, or another one")
    cache, scratch = Path(root, "blobs", "cache"), Path(root, "scratch")
    cache.mkdir(parents=True)
    try:
        for digest in {*call.code, *call.data}:
            yield from _save(Payload(digest=digest), cache / digest)
        function = bytearray()
        yield from blobs.download(call.function_pickle or Payload(), function.extend)
        yield from _fill(scratch, call)
    except Rejected as error:
        if error.code != "unknown_blob":
            raise
        why = "they stay while a task can be retried, or if its job has keep=True"
        raise Rejected(f"the code or data of task {task} are no longer kept: {why}", code="result_gone") from None
    table: dict[int, bytes | str] = {}
    for source in call.sources:
        table[source.key] = source.result.digest or source.result.inline
        if source.result.digest:
            yield from _save(source.result, cache / source.result.digest)
    for digest in call.code:
        bundle.unpack((cache / digest).read_bytes(), f"{root}/{digest}")
    bundles = [f"{root}/{digest}" for digest in call.code]
    directory = call.cwd or str(scratch / call.start)
    variables = {"PWD": directory, **call.variables, **dict.fromkeys(_OF_A_RUNNING_TASK)}
    variables["DEPALMA_SCRATCH"] = str(scratch)
    return replay.Call(
        bundles, call.function or bytes(function), call.argument, pickle.dumps(table), directory, variables
    )


def _fill(scratch: Path, call: StoredCall) -> ApiCall[None]:
    """Makes a scratch directory with a call's project and inputs, as agent/scratch/scratch_layout.py does."""
    snapshot, archive, inputs = (scratch.with_name(name) for name in ("snapshot", "archive", "inputs"))
    if call.snapshot:
        yield from trees.download_tree(call.snapshot, snapshot)
        entries = walker.walk(str(snapshot), lambda name, _: os.path.dirname(name) in call.emptied)
        copy_project(str(snapshot), entries, str(scratch))
        Path(f"{scratch}{in_task.COPY_SUFFIX}").symlink_to(scratch)  # The `__file__` of its modules leads here.
    (inputs / call.start).mkdir(parents=True)
    if call.inputs:
        yield from _save(call.inputs, archive)
        task_files.unpack(archive, inputs / call.start)
    merging.add_newer(inputs, scratch)


def _save(payload: Payload, path: Path) -> ApiCall[None]:
    with path.open("wb") as file:
        yield from blobs.download(payload, file.write)
