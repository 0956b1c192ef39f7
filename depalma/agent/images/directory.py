"""The files of the images on a host. A sandbox sees only its user's `roots/`, and cannot write there.

```
images/layers/NAME/      an unpacked layer (layers.py); it appears when it is complete
images/roots/USER/KEY/   the file system of an image, as hard links into its layers
images/ready/KEY         the image is complete; the file lists its layers, and its time is the last use
images/documents/        the manifests and configurations of public images (host_images.py)
images/work/, locks/     for installations that are under way
images/form-2            the roots were made in the present way; a new number has them made anew from their layers
images/unsynced          the boot during which files were written that may not be on the disk yet
```
"""

from __future__ import annotations

import contextlib
import secrets
from pathlib import Path

from msgspec import Struct

from depalma.agent.directory.agent_directory import move
from depalma.agent.monitor.clock import boot_id
from depalma.agent.monitor.namespaces import call
from depalma.common.files.durable import replace_file
from depalma.model.software.environments import user_of
from depalma.model.software.images import Layer

#: In the work directory: an `UnpackOrder`, the percentage that is done, and the finished file system.
#: An archive that needs no download is there too, under the name of its layer.
ORDER, PROGRESS, ROOT = "order.json", "progress", "root"
#: In the directory of a layer: its archive, and how many bytes the directory takes.
ARCHIVE, SIZE = "archive", "size"


class ImageDirectory:
    """The directory `images` of an agent. All methods may raise OSError."""

    def __init__(self, root: Path) -> None:
        self._trash = root / "trash"
        self._top = root / "images"
        self.layers = self._top / "layers"
        self.documents = self._top / "documents"
        self.locks = self._top / "locks"
        self.ready = self._top / "ready"
        self._work = self._top / "work"
        self._unsynced = self._top / "unsynced"
        self._form = self._top / "form-2"

    def roots_of(self, user: str) -> Path:
        """Returns the directory of a user's images."""
        return self._top / "roots" / (user or "-")

    def root_of(self, key: str) -> Path:
        """Returns the directory with the files of an image."""
        return self.roots_of(user_of(key)) / key

    def create(self, user: str) -> None:
        """Makes the directories, unless they exist."""
        for directory in (self._top, self.layers, self.locks, self.ready, self._work, self.roots_of(user)):
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)

    def recover(self) -> dict[str, list[str]]:
        """Removes what a crash may have damaged. Returns the layers of each complete image."""
        if self._unsynced.exists() and self._unsynced.read_text().strip() != boot_id():
            for path in (self.ready, self.layers, self._unsynced):  # After a power cut, any file may be empty.
                self.discard(path)
        if not self._form.exists():
            self.discard(self.ready)
        self.discard(self._work)
        images = {record.name: record.read_text().split() for record in self.ready.glob("*")}
        for root in list(self._top.glob("roots/*/*")):
            if root.name not in images:
                self.discard(root)
        return images

    def layer_sizes(self) -> dict[str, int]:
        """Returns the bytes that each complete layer takes."""
        return {layer.name: int((layer / SIZE).read_text()) for layer in self.layers.glob("*")}

    def begin_installation(self, user: str) -> Path:
        """Returns a new work directory. From now until `sync`, files are not safe from a power cut (blocks)."""
        self.create(user)
        self._form.touch()
        if not self._unsynced.exists():
            replace_file(self._unsynced, f"{boot_id()}\n".encode())
        work = self._work / secrets.token_hex(8)
        work.mkdir()
        return work

    def sync(self) -> None:
        """Writes all files to the disk (blocks)."""
        if self._unsynced.exists():
            with self._unsynced.open() as file:
                call("syncfs", file.fileno())
            self._unsynced.unlink()

    def discard(self, path: Path) -> None:
        """Moves a file or directory to the agent's trash, if it exists."""
        with contextlib.suppress(FileNotFoundError):
            move(str(path), f"{self._trash}/image.{secrets.token_hex(8)}")


class UnpackOrder(Struct, frozen=True):
    """The image that the unpacker is to make. The agent writes it to the work directory of an installation."""

    reference: str
    layers_directory: str
    locks_directory: str
    #: each layer with its name, the lowest first; the one with added packages has no digest
    layers: list[tuple[str, Layer]]
