"""Finds the tasks that have a file, among the jobs that the caller may read. No other job is looked at."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator

from aiohttp import web

from depalma.common.event_loop import in_slices
from depalma.common.files.names import escaped
from depalma.master.api.context import Api
from depalma.master.api.problems import Problem, bad_field
from depalma.master.api.views.caches import CACHES
from depalma.master.leader.job_outputs import files_of
from depalma.master.state.jobs import Job
from depalma.master.state.steps import BATCH, Steps, batches
from depalma.model import Payload
from depalma.model.api.origin_views import FileMatch, ResultOrigin
from depalma.model.data.checkpoints import OUTPUTS_DIRECTORY

_PATIENCE_S = 5.0
_MAX_MATCHES = 100
_EMPTY = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"
_NO_MATCH = (
    "no job that you may read has a stored file with these bytes. The cluster stores checkpoints, the files of "
    "--output, and all files of jobs with --reuse or --keep. It cannot search files that are only on a host or a "
    "shared disk, nor those of removed or archived jobs"
)


async def tasks_with_file(api: Api, request: web.Request, sha256: str) -> ResultOrigin:
    """Returns the tasks that have a file, without steps. The first is the one that has succeeded first.

    There is none only while the search is not complete. Errors: Problem.
    """
    if not re.fullmatch("[0-9a-f]{64}", sha256):
        raise bad_field("sha256", sha256, "64 hexadecimal digits in lower case")
    if sha256 == _EMPTY:
        raise Problem("rejected", "the file is empty, so its bytes do not tell which job has made it; name the job")
    sizes, jobs = await in_slices(_stored_archives(api))
    found = await request.app[CACHES].files.find(api.services.blobs, sizes, sha256, _PATIENCE_S)
    matches = await in_slices(_matches(api, jobs, found.paths))
    if not matches and not found.unread:
        if lacking := [job.id for job, digests in jobs if not found.unreadable.isdisjoint(digests)]:
            why = f"some files of job {lacking[0]} cannot be read now, and no other job has a file with these bytes"
            raise Problem("files_not_stored", why)
        raise Problem("not_found", _NO_MATCH)
    unsearched = len(found.unread) + len(found.unreadable)
    return ResultOrigin(matches=tuple(matches[:_MAX_MATCHES]), match_count=len(matches), unsearched=unsearched)


def _stored_archives(api: Api) -> Steps[tuple[dict[str, int], list[tuple[Job, list[str]]]]]:
    """Returns the size of each archive by its digest, and the jobs with the digests of theirs."""
    sizes: dict[str, int] = {}
    jobs = []
    for job in list(api.state.jobs.values()):
        if (job.done.has_outputs or job.resumption) and not job.removed and api.caller.may_read(job):
            digests: list[str] = []
            for batch in batches(_archives_of(job)):
                of_batch = {files.digest: files.size_bytes for _, files, _ in batch if files}
                sizes |= of_batch
                digests += of_batch
                yield
            jobs.append((job, digests))
        yield
    return sizes, jobs


def _archives_of(job: Job) -> Iterator[tuple[int, Payload | None, str]]:
    """Yields the outputs of each ended task, and then its checkpoint, with the directory in which the task had them."""
    for start in range(0, job.done.rows, BATCH):
        for index, outputs in job.done.outputs(start, start + BATCH):
            yield index, outputs, "."
            if job.spec.checkpoint:
                yield from ((index, one.archive, one.directory) for one in files_of(job, index).stored)


def _matches(api: Api, jobs: list[tuple[Job, list[str]]], paths: dict[str, bytes]) -> Steps[list[FileMatch]]:
    """Returns the tasks that have one of these archives: those that have succeeded first, and each kind by its end."""
    found: dict[tuple[int, int], tuple[bool, float, int, int, str]] = {}
    for job, digests in jobs:
        # The job may have been removed, or have lost readers, while the archives were read.
        if not paths.keys().isdisjoint(digests) and job.id in api.state.jobs and api.caller.may_read(job):
            for batch in batches(_archives_of(job)):
                for index, files, directory in batch:
                    if files and files.digest in paths and (ended := job.outcome(index)) and not job.removed:
                        path = _path_in_task(directory, paths[files.digest].decode(errors="surrogateescape"))
                        row = ended.state != "succeeded", ended.finished_at, job.id, index, path
                        found.setdefault((job.id, index), row)
                yield
        yield
    return [FileMatch(job_id, index, path, at) for _, at, job_id, index, path in sorted(found.values())]


def _path_in_task(directory: str, name: str) -> str:
    top, _, below = name.partition("/")
    return escaped(below if top == OUTPUTS_DIRECTORY else posixpath.normpath(f"{directory}/{name}"))
