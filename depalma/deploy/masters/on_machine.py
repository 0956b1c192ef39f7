"""What `cluster restore` and `master replace` run over ssh in a master's directory.

`python -m depalma.deploy.masters.on_machine` reads an order from stdin as a line of JSON, followed by the files that
the order lists. It prints its report as one line.
"""

from __future__ import annotations

import os
import shutil
import sys
from pathlib import Path
from typing import IO, Literal

import msgspec
from msgspec import Struct

from depalma.common.config import ClusterConfig
from depalma.errors import DepalmaError
from depalma.master.backup.access import Access
from depalma.master.backup.choice import Choice
from depalma.master.backup.manifest import Manifest
from depalma.master.backup.master_directories import RestoreResult, has_state, set_aside
from depalma.master.backup.restoring import restore_masters
from depalma.master.backup.spans import Span
from depalma.master.backup.used_numbers import last_job_on
from depalma.master.blobs.store import reserve_of

Action = Literal["look", "find last job", "set aside", "restore"]
#: Marks the line with the report, because login scripts may print other lines.
MARK = b"\ndepalma-report "


class Order(Struct, frozen=True):
    action: Action
    config: ClusterConfig
    master: str
    access: Access = Access()
    manifest: Manifest | None = None
    above: int = 0
    sizes: dict[str, int] = {}  #: of the files that follow


class Report(Struct):
    had_state: bool = False
    last_job: int = 0
    moved_aside: str = ""
    restored: RestoreResult | None = None
    warnings: list[str] = []
    problem: str = ""


def send(order: Order, choice: Choice | None, stream: IO[bytes]) -> None:
    """Writes an order to the stream, followed by the files of `choice` if there is one. Errors: OSError."""
    files = choice.files if choice else {}
    if choice is not None:
        sizes = {name: file.size_bytes for name, file in files.items()}
        order = msgspec.structs.replace(
            order, access=choice.access, manifest=choice.manifest, above=choice.above, sizes=sizes
        )
    stream.write(msgspec.json.encode(order) + b"\n")
    for file in files.values():
        stream.writelines(file.pieces())


def carry_out(stream: IO[bytes]) -> Report:
    """Reads an order from the stream and carries it out. An error becomes the `problem` of the report."""
    order, report = msgspec.json.decode(stream.readline(), type=Order), Report()
    try:
        report.had_state = has_state(order.config, order.master)
        if order.action == "find last job":
            report.last_job = last_job_on(order.config, order.master, report.warnings.append)
        elif order.action == "set aside":
            report.moved_aside = set_aside(order.config, order.master)
        elif order.action == "restore":
            report.restored = _restore(order, stream, report.warnings)
            report.moved_aside = report.restored.masters[0].moved_aside
    except (DepalmaError, OSError) as error:
        report.problem = str(error)
    return report


def _restore(order: Order, stream: IO[bytes], warnings: list[str]) -> RestoreResult:
    """Receives the backup's files into a temporary directory, and restores the master's directory from them."""
    incoming = order.config.master(order.master).directory / "restoring"
    incoming.mkdir(parents=True, exist_ok=True)
    assert order.manifest is not None
    hosted = order.manifest.hosted_files
    # Each file takes its room twice, here and in the store. Those that only hosts had may not fit, and are left out.
    room_bytes = (shutil.disk_usage(incoming).free - reserve_of(incoming)) // 2
    room_bytes -= sum(size_bytes for name, size_bytes in order.sizes.items() if name not in hosted)
    try:
        files = {}
        for name, size_bytes in order.sizes.items():
            if name in hosted and size_bytes > room_bytes:
                _receive(stream, size_bytes, Path(os.devnull))
            else:
                files[name] = Span.whole(_receive(stream, size_bytes, incoming / name))
                room_bytes -= size_bytes if name in hosted else 0
        choice = Choice(incoming, order.access, order.manifest, files, above=order.above)
        return restore_masters(choice, order.config, [order.master], warnings.append, force=True)
    finally:
        shutil.rmtree(incoming)


def _receive(stream: IO[bytes], left_bytes: int, path: Path) -> Path:
    """Copies the next `left_bytes` of the stream to `path`. Errors: DepalmaError if the stream ends early."""
    with path.open("wb") as file:
        while left_bytes:
            if not (data := stream.read(min(left_bytes, 1 << 20))):
                raise DepalmaError("the transfer broke off; nothing was changed there")
            left_bytes -= file.write(data)
    return path


if __name__ == "__main__":
    os.umask(0o077)
    sys.stdout.buffer.write(MARK + msgspec.json.encode(carry_out(sys.stdin.buffer)) + b"\n")
