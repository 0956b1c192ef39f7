"""Adds to a backup the blobs that only hosts have, as far as its disk has room. Everything blocks."""

from __future__ import annotations

import errno
import gc
import shutil
import time
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path

from depalma.client import api_call
from depalma.client.http.connections import ConnectionPool
from depalma.client.http.transport import UNKNOWN_BLOB, Endpoints, Request, Response
from depalma.client.transfers import blobs
from depalma.common.config import ClusterConfig
from depalma.common.security.certificates import CA_FILE
from depalma.common.security.trust import Trust
from depalma.errors import DepalmaError, HoldersSilent, NoLeader, Rejected
from depalma.master.backup.directory import BackupDirectory
from depalma.master.backup.manifest import ChunkedBlob, Manifest
from depalma.master.blobs.store import reserve_of

_NO_ROOM = "the disk has no room for it"
_UNREADABLE = "no connected machine has it"
_DEADLINE_S = 10.0
#: If the worker dies, the blobs that it has fetched since its last commit are fetched again.
_COMMIT_EVERY_S = 30.0

#: Stores a blob in a directory, unless it is larger than so many bytes. Errors: DepalmaError, OSError.
Source = Callable[[str, BackupDirectory, int], ChunkedBlob | None]


class Downloads:
    """Reads blobs as an administrator's client does, which is straight from their hosts where that is possible."""

    def __init__(self, config: ClusterConfig, secrets: Path, must_stop: Callable[[], bool]) -> None:
        self._config = config
        self._secrets = secrets
        self._must_stop = must_stop
        self._stopped = ""  #: why no further request is made

    def fetch(self, digest: str, directory: BackupDirectory, room_bytes: int) -> ChunkedBlob | None:
        """A `Source`."""
        gc.enable()  # The worker has turned it off to load the state faster, and fetching may take hours.
        with closing(self._connect()) as pool:
            send = partial(self._send, pool, directory)
            chunks = api_call.run(blobs.manifest(digest), send)
            if chunks.size_bytes > room_bytes:
                return None
            return ChunkedBlob(directory.add_pieces(blobs.pieces(chunks, send)), directory.add_bytes(chunks.encoded))

    def _connect(self) -> ConnectionPool:
        token = (self._secrets / "token").read_text().strip()
        trust = None if self._config.settings.api_tls == "off" else Trust(self._secrets / CA_FILE)
        endpoints = Endpoints(list(map(self._config.url, self._config.masters)))
        return ConnectionPool(endpoints, token, deadline_s=_DEADLINE_S, trust=trust)

    def _send(self, pool: ConnectionPool, directory: BackupDirectory, request: Request) -> Response:
        """Makes one request. An error names no blob, so that each reason is told once."""
        directory.progress()
        if self._must_stop():
            self._stopped = "a change of access had to be saved first"
        if self._stopped:
            raise DepalmaError(self._stopped)
        try:
            return pool.call(request)
        except (HoldersSilent, Rejected) as error:
            if isinstance(error, Rejected) and error.code != UNKNOWN_BLOB:
                raise
            raise DepalmaError(_UNREADABLE) from None
        except NoLeader:
            self._stopped = "no leader answered"
            raise DepalmaError(self._stopped) from None


def commit_with_hosted(made: Manifest, directory: BackupDirectory, source: Source) -> tuple[Manifest, list[str]]:
    """Commits a backup, and then adds its `blobs_on_hosts`. Returns it, and the reasons why any of them are lacking.

    These blobs take at most half of the room that the disk would have without them, because the store may need the
    rest. They are taken in their order. What an earlier backup has is not fetched again, and if it belongs to a kept
    job, it stays whatever the room. Errors: OSError.
    """
    earlier = directory.manifests()
    on_disk = {file: size for backup in earlier for file in backup.hosted_files if (size := directory.size(file))}
    wanted = set(made.blobs_on_hosts)
    known = {
        digest: blob
        for backup in earlier
        for digest, blob in backup.chunked_blobs.items()
        if digest in wanted and all(directory.size(file) is not None for file in blob.files)
    }

    def committed(hosted: dict[str, ChunkedBlob]) -> Manifest:
        manifest = made.with_blobs(hosted, lambda file: directory.path(file).stat().st_size)
        directory.commit(manifest)
        return manifest

    def spare_bytes() -> int:
        return shutil.disk_usage(directory.root).free - directory.reserve_bytes - reserve_of(directory.root)

    backup, committed_s = committed(known), time.monotonic()  # The state must not wait for hours of fetching.
    room_bytes = (spare_bytes() + sum(on_disk.values())) // 2
    of_kept_jobs = {digest for owner in made.owners if owner.is_kept for digest in owner.blobs}
    taken: dict[str, ChunkedBlob] = {}
    reasons = []
    for digest in made.blobs_on_hosts:
        try:
            blob = known.get(digest) or source(digest, directory, min(room_bytes, spare_bytes()))
        except DepalmaError as error:
            reasons.append(str(error))
            continue
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise
            blob = None
        size_bytes = directory.path(blob.data).stat().st_size if blob else 0
        if blob is None or (size_bytes > room_bytes and digest not in of_kept_jobs):
            reasons.append(_NO_ROOM)
            continue
        taken[digest], room_bytes = blob, room_bytes - size_bytes
        if time.monotonic() > committed_s + _COMMIT_EVERY_S:
            backup, committed_s = committed(known | taken), time.monotonic()
    return committed(taken) if wanted else backup, list(dict.fromkeys(reasons))
