"""Methods of both clients that store data in the cluster: data sets, and `put`."""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path

from depalma.client import functions
from depalma.client.api_call import ApiCall, api_method, file_method
from depalma.client.decoding import decoded_rows
from depalma.client.jobs.calls import wait_job
from depalma.client.jobs.named_jobs import find_best, find_task
from depalma.client.routes import data_sets as routes
from depalma.client.submission.job_fields import user_names
from depalma.client.submission.job_inputs import is_job_or_task, names_job
from depalma.client.transfers.attachments import upload_attachments
from depalma.model.data.data_sets import DataSetAdded, DataSetView
from depalma.shipping.stored_value import StoredValue


class DataSetMethods:
    """Data sets: directories that are stored under a name, and that tasks read with the option `data`."""

    @api_method
    def data_sets(self) -> ApiCall[list[DataSetView]]:
        """Returns the data sets, by name."""
        return decoded_rows((yield from routes.data_sets()), DataSetView)

    @api_method
    def set_data(self, name: str, *, readers: str | Sequence[str]) -> ApiCall[None]:
        """Sets who else may read and use a data set of yours: users such as `["ann", "bob"]`, `"all"`, or `[]`.

        They replace the present readers, and stay for later versions. Errors: Rejected.
        """
        yield from routes.set_readers(name, user_names("readers", readers))

    @api_method
    def remove_data(self, name: str) -> ApiCall[None]:
        """Removes a data set. Jobs that were submitted with it keep their version. Errors: Rejected (unknown_data)."""
        yield from routes.remove(name)

    @file_method
    def add_data(
        self, name: str, directory: str | os.PathLike[str], *, force: bool = False, progress: bool | None = None
    ) -> ApiCall[DataSetAdded]:
        """Stores a directory as a data set, or as its next version, and returns when that is durable.

        `"job:42"` instead of a directory waits for that job, and takes its files without downloading them.
        `"job:42.7"` does so for one task. A name may stand for the id. The data set of another login or user is
        replaced only with `force`.

        Only what the cluster lacks is sent, also after an interruption. `progress` shows a bar on stderr; the default
        is to show one at a terminal. Errors: ArchiveError or OSError that names a file; Rejected.
        """
        from depalma.client.transfers import data_sets

        if names_job(directory):
            source = str(directory).partition(":")[2]
            if not is_job_or_task(source):
                raise ValueError(f"directory: {directory!r} given; allowed: a path, job:42, job:42.7 or job:NAME")
            if best := (yield from find_best(source)):
                yield from wait_job(best[0], timeout_s=None)
            job, task = yield from find_task(source)
            return (yield from data_sets.add_from_job(name, job, task, force=force))
        return (yield from data_sets.add(name, Path(directory).expanduser(), progress, force=force))

    @file_method
    def get_data(self, name: str, directory: str | os.PathLike[str], *, progress: bool | None = None) -> ApiCall[Path]:
        """Downloads a data set into a new or empty directory, and returns that.

        It is the newest version, or with `"images@2"` an older one that a job still has. After an interruption, the
        same call resumes. Errors: FileExistsError, Rejected (unknown_data).
        """
        from depalma.client.transfers import data_sets

        target = Path(directory).expanduser()
        yield from data_sets.get(name, target, progress)
        return target


class ValueMethods:
    """Values that many calls share."""

    @api_method
    def put(self, value: object) -> ApiCall[StoredValue]:
        """Pickles and uploads a value once; returns a handle that stands for it anywhere in a call.

        Tasks get the value as it is now, its large arrays read-only. Errors: pickling errors, Rejected (too_large).
        """
        handle = StoredValue(functions.dumps(value, "the value", stored=True), type(value).__qualname__)
        yield from upload_attachments([handle.data])
        return handle
