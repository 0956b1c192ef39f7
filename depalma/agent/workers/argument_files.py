"""Reads what was too large for a worker's socket from the file that the agent has named. Standard library only."""

from __future__ import annotations

import os
import struct

_ITEM = struct.Struct("<2Q")


def read_whole(path: str) -> bytes:
    """Returns the contents of a file."""
    with open(path, "rb") as file:
        return file.read()


def read_item(path: str, item: int) -> bytes:
    """Returns item `item` of a packed arguments file (items.py) without reading the others."""
    with open(path, "rb") as file:
        magic, count = struct.unpack("<4sI", file.read(8))
        if magic != b"DPI1" or item >= count:
            raise RuntimeError(f"argument {item} is not in its blob of {count} items")
        file.seek(8 + 8 * item)
        begin, end = _ITEM.unpack(file.read(16))
        if not begin <= end <= os.fstat(file.fileno()).st_size:
            raise RuntimeError(f"argument {item} is damaged in its blob: {begin}..{end}")
        file.seek(8 + 8 * (count + 1) + begin)
        return file.read(end - begin)
