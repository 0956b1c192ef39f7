"""Finds the highest job id that a cluster has used, so that a restore begins above it.

The backup that is restored knows nothing of what came after it, such as another restore. That has left traces in the
masters' states, in their backups, and in a file beside the secrets, which outlasts the masters' disks.
"""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Sequence
from pathlib import Path

import msgspec

from depalma.common.config import ClusterConfig
from depalma.common.files.durable import replace_file, sync_to_disk
from depalma.errors import DepalmaError, Rejected
from depalma.master.backup.choice import Choice, Tell
from depalma.master.backup.directory import DIRECTORY, BackupDirectory, copy_name
from depalma.master.backup.errors import DirectoryOccupied
from depalma.master.backup.master_directories import last_job_in_state
from depalma.master.state.snapshot.new_cluster import first_job_after

#: In the directory of secrets: for each master, the id after which its last restore began.
_FILE = "restores.json"


def numbered_above_all(choice: Choice, config: ClusterConfig, secrets: Path, ids: Sequence[str], warn: Tell) -> Choice:
    """Returns the choice, with new jobs above every id that these masters of this machine are known to have used.

    All masters must begin with the same state, and other machines may know less. So if only some are prepared, and this
    would change the numbers, it raises Rejected, which names the option for all. Errors: also DepalmaError, OSError.
    """
    others = {master.id for master in config.masters}.difference(ids)
    # The record of another master may be of this very restore.
    noted = (job for name, job in noted_restores(secrets).items() if name not in others)
    used = max(choice.above, *noted, *(last_job_on(config, name, warn) for name in ids))
    if others and first_job_after(used) > first_job_after(choice.above):
        raise Rejected(
            f"job numbers up to {used} have been used since this was saved; nothing was changed. Prepare every master "
            f"with --above {used}, also those that are prepared already",
            code="conflict",
        )
    return dataclasses.replace(choice, above=used)


def last_job_on(config: ClusterConfig, master_id: str, warn: Tell) -> int:
    """Returns the highest job id in the state and the backups of a stopped master, on its machine.

    What cannot be read gets a warning, since damage is a reason for a restore. Errors: DirectoryOccupied.
    """
    found, places = [0], [config.master(master_id).directory / DIRECTORY]
    if config.settings.backup_dir:
        places.append(Path(config.settings.backup_dir).expanduser() / copy_name(config.cluster, master_id))
    for place in places:
        with contextlib.suppress(OSError):  # The place may be lost.
            found += (manifest.last_job for manifest in BackupDirectory(place).manifests())
    try:
        found.append(last_job_in_state(config, master_id))
    except DirectoryOccupied:
        raise
    except (DepalmaError, OSError) as error:
        warn(f"the state of {master_id} does not tell which job numbers it has used: {error}")
    return max(found)


def noted_restores(secrets: Path) -> dict[str, int]:
    """Returns what `note_restore` has recorded, by master. Errors: DepalmaError, OSError."""
    try:
        return msgspec.json.decode((secrets / _FILE).read_bytes(), type=dict[str, int])
    except FileNotFoundError:
        return {}
    except msgspec.DecodeError as error:
        raise DepalmaError(f"{secrets / _FILE} is damaged ({error}); delete it, and give --above") from None


def note_restore(secrets: Path, ids: Sequence[str], next_job: int, warn: Tell) -> None:
    """Records where the job ids of restored masters begin. A failure is only a warning."""
    try:
        noted = noted_restores(secrets) | dict.fromkeys(ids, next_job - 1)
        replace_file(secrets / _FILE, msgspec.json.encode(noted))
        sync_to_disk(secrets)
    except (DepalmaError, OSError) as error:
        warn(f"this restore is not recorded ({error}); give a later one --above {next_job}")
