"""The hosts of a job, and how a command of one of them is adapted to another."""

from __future__ import annotations

import json
import os
import re
import zlib
from collections.abc import Mapping, Sequence
from typing import NamedTuple

#: Variables with directories that every host has, but each under a path of its own.
_DIRECTORIES = ("DEPALMA_SCRATCH", "DEPALMA_CHECKPOINT", "DEPALMA_CODE_DIR", "VIRTUAL_ENV", "CONDA_PREFIX", "PWD")
_SEARCH_PATHS = ("PATH", "PYTHONPATH")


class Node(NamedTuple):
    """A host of the job, as it was when the job began."""

    name: str  #: in SLURM_JOB_NODELIST
    host: str  #: Depalma's name of it
    machine: str  #: what it calls itself
    address: str = "127.0.0.1"
    port: int = 0  #: of its step daemon
    paths: Mapping[str, str] = {}  #: by variable
    checksums: Mapping[str, int] = {}  #: of its variables, whose values may be secrets

    def is_called(self, name: str) -> bool:
        return name in (self.name, self.host, self.machine, self.machine.partition(".")[0])

    def with_variables(self, environ: Mapping[str, str]) -> Node:
        """Returns the node with the checksums of these variables, by which a script's changes to them are detected."""
        return self._replace(checksums={**self.checksums, **{name: _checksum(text) for name, text in environ.items()}})


def state_path(environ: Mapping[str, str], name: str = "") -> str:
    """Returns a path in the directory that the steps of a job share on this host."""
    return os.path.join(environ["DEPALMA_SCRATCH"], ".depalma", "steps", name)


def describe(environ: Mapping[str, str], address: str, port: int) -> Node:
    """Returns the `Node` of this host, whose step daemon listens at this address and port."""
    machine = os.uname().nodename
    paths = {name: environ[name] for name in (*_DIRECTORIES, *_SEARCH_PATHS) if len(environ.get(name, "")) > 1}
    return Node(machine, environ["DEPALMA_HOST"], machine, address, port, paths).with_variables(environ)


def save(environ: Mapping[str, str], nodes: Sequence[Node], own: int) -> None:
    """Writes the job's nodes and the number of this one into a file, from which each srun on this host reads them."""
    with open(state_path(environ, "nodes"), "w", encoding="ascii") as file:
        json.dump([nodes, own], file)


def load(environ: Mapping[str, str]) -> tuple[list[Node], int]:
    """Returns the job's nodes, and the number of this one."""
    try:
        with open(state_path(environ, "nodes"), encoding="ascii") as file:
            nodes, own = json.load(file)
    except FileNotFoundError:  # a job on one host has no daemon
        machine = os.uname().nodename
        return [Node(machine, environ["DEPALMA_HOST"], machine)], 0
    return [Node(*fields) for fields in nodes], own


def moved_text(text: str, origin: Node, target: Node) -> str:
    """Translates the paths in a text from one node to another, such as the scratch directory in an argument.

    Each node has these directories under a path of its own. Only whole paths are replaced, the longest first.
    """
    pairs = {path: target.paths[name] for name, path in origin.paths.items() if name in target.paths}
    if not pairs:
        return text
    longest_first = "|".join(map(re.escape, sorted(pairs, key=len, reverse=True)))
    return re.sub(rf"(?<![\w.-])(?:{longest_first})(?![\w.-])", lambda match: pairs[match[0]], text)


def moved_environment(
    environ: Mapping[str, str], origin: Node, target: Node, of_target: Mapping[str, str]
) -> dict[str, str]:
    """Returns the target's own variables, with the changes that the script has made to those of the origin.

    So a task gets the GPUs, the network interface and the directories of its own host.
    """
    kept = {name: value for name, value in of_target.items() if name in environ or name not in origin.checksums}
    changed = {name: value for name, value in environ.items() if origin.checksums.get(name) != _checksum(value)}
    return kept | {name: moved_text(value, origin, target) for name, value in changed.items()}


def _checksum(value: str) -> int:
    return zlib.crc32(os.fsencode(value))
