"""Remembers on which machine each daemon was seen, in a file among the secrets.

Nothing else has this record. A machine that is deleted from the cluster file may still run a daemon, and the masters do
not know the names for ssh and cannot be asked while they are down.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

import msgspec
from msgspec import Struct

from depalma.deploy.messages import Role
from depalma.errors import ConfigError
from depalma.files.durable import replace_file

FILE = "machines.json"


class Seen(Struct, frozen=True, order=True, omit_defaults=True):
    """A daemon on a machine."""

    machine: str  #: the name for `ssh`
    role: Role
    id: str
    joined: bool = False  #: whether the agent joined with an invitation
    config: str = ""  #: the cluster file of a joined agent that `down` has stopped, and that `up` starts again
    python: str = ""  #: the interpreter of that agent, if it runs from somebody's own installation


def read(secrets: Path) -> list[Seen]:
    """Returns the recorded daemons, or none if there is no inventory yet. Errors: ConfigError."""
    try:
        return msgspec.json.decode((secrets / FILE).read_bytes(), type=list[Seen])
    except FileNotFoundError:
        return []
    except (OSError, msgspec.DecodeError) as error:
        raise ConfigError(f"{secrets / FILE}: {error}; delete it, and `cluster up` writes it anew") from error


def write(secrets: Path, seen: Iterable[Seen]) -> None:
    """Replaces the inventory atomically. Errors: OSError."""
    replace_file(secrets / FILE, msgspec.json.format(msgspec.json.encode(sorted(seen))) + b"\n")
