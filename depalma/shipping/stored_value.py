"""The handle that `Client.put` returns."""

from __future__ import annotations

from depalma.shipping.pickling import Nested, Packed


class StoredValue(Nested):
    """A value on the cluster. Wherever it stands in the arguments or the closure of a call, the task finds the value.

    The handle keeps the pickled value, so it holds whatever happens to the masters. Dropping it frees that memory.
    """

    is_placeholder = True

    def __init__(self, data: bytes, type_name: str) -> None:
        self.data = data
        self._type_name = type_name
        if isinstance(data, Packed) and data.has_definitions:
            self._step = "stored_value"

    @property
    def size_bytes(self) -> int:
        """The size of the pickled value."""
        blobs = self.data.blobs if isinstance(self.data, Packed) else ()
        return len(self.data) + sum(len(blob.data) for blob in blobs)

    def __copy__(self) -> StoredValue:
        return self

    def __deepcopy__(self, memo: object) -> StoredValue:
        return self

    def __repr__(self) -> str:
        return f"<StoredValue: {self._type_name}, {self.size_bytes:,} bytes>"
