"""Methods of both clients about data sets."""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING

from depalma.client.api_call import ApiCall, api_method
from depalma.client.calls import listed, send
from depalma.client.http.transport import segment
from depalma.model.data_sets import DataSetAdded, DataSetView

if TYPE_CHECKING:
    from depalma.client.core import ClientCore


class _Requests:
    """The methods that touch no files, and so are the same for both clients."""

    _core: ClientCore

    @api_method
    def data_sets(self) -> ApiCall[list[DataSetView]]:
        """Returns the data sets, by name."""
        return (yield from listed("/v1/data", "data_sets", DataSetView))

    @api_method
    def remove_data(self, name: str) -> ApiCall[None]:
        """Removes a data set. Jobs that were submitted with it keep their version. Errors: Rejected (unknown_data)."""
        yield from send("DELETE", f"/v1/data/{segment(name)}", None)


class DataSetMethods(_Requests):
    """Data sets: directories that are stored under a name, and that tasks read with the option `data`."""

    def add_data(self, name: str, directory: str | os.PathLike[str], *, progress: bool | None = None) -> DataSetAdded:
        """Stores a directory as a data set, or as its next version, and returns when that is durable.

        Only what the cluster lacks is sent, also after an interruption. `progress` shows a bar on stderr; the default
        is to show one at a terminal. Errors: ArchiveError or OSError that names a file; Rejected.
        """
        return _add(self._core, name, directory, progress)

    def get_data(self, name: str, directory: str | os.PathLike[str], *, progress: bool | None = None) -> Path:
        """Downloads the newest version of a data set into a new or empty directory, and returns that.

        After an interruption, the same call resumes. Errors: FileExistsError, Rejected (unknown_data).
        """
        return _get(self._core, name, directory, progress)


class AsyncDataSetMethods(_Requests):
    """The same for asyncio. Transfers run in a thread, since they hash and write files."""

    async def add_data(
        self, name: str, directory: str | os.PathLike[str], *, progress: bool | None = None
    ) -> DataSetAdded:
        """Stores a directory as a data set. See `Client.add_data`."""
        import asyncio  # which the other client never loads

        return await asyncio.to_thread(_add, self._core, name, directory, progress)

    async def get_data(self, name: str, directory: str | os.PathLike[str], *, progress: bool | None = None) -> Path:
        """Downloads a data set. See `Client.get_data`."""
        import asyncio

        return await asyncio.to_thread(_get, self._core, name, directory, progress)


def _add(core: ClientCore, name: str, directory: str | os.PathLike[str], progress: bool | None) -> DataSetAdded:
    from depalma.client import data_sets

    return core.run(data_sets.add(name, Path(directory).expanduser(), progress))


def _get(core: ClientCore, name: str, directory: str | os.PathLike[str], progress: bool | None) -> Path:
    from depalma.client import data_sets

    target = Path(directory).expanduser()
    core.run(data_sets.get(name, target, progress))
    return target
