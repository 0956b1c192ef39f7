"""What the agent and its unpacker tell each other, through the files in the work directory of an installation."""

from __future__ import annotations

from msgspec import Struct

from depalma.model.images import Layer

#: In the work directory: an `UnpackOrder`, the percentage that is done, and the finished file system.
#: An archive that needs no download is there too, under the name of its layer.
ORDER, PROGRESS, ROOT = "order.json", "progress", "root"
#: In the directory of a layer: its archive, and how many bytes the directory takes.
ARCHIVE, SIZE = "archive", "size"


class UnpackOrder(Struct, frozen=True):
    """The image that the unpacker is to make."""

    reference: str
    layers_directory: str
    locks_directory: str
    #: each layer with its name, the lowest first; the one with added packages has no digest
    layers: list[tuple[str, Layer]]
