"""Why a blob cannot be read or stored. `BadBlob` and its subclasses carry their error code of the API."""

from __future__ import annotations

from depalma.model.digests import BadBlob

__all__ = ["BadBlob", "NoMajority", "NoRoom", "UnknownBlob", "Unreachable", "error_of"]


class UnknownBlob(Exception):
    """No machine that can be reached has the blob."""

    code = "unknown_blob"

    def __init__(self, digest: str, message: str = "") -> None:
        super().__init__(message or f"no reachable master has blob {digest}; upload it first: PUT /v1/blobs/{digest}")
        self.digest = digest


class NoMajority(Exception):
    """Too few masters could store the blob; those that did keep it, so trying again is cheap."""


class NoRoom(BadBlob):
    """The blob does not fit on a disk, or into its budget."""

    def __init__(self, message: str) -> None:
        super().__init__(message, code="too_large")


class Unreachable(BadBlob):
    """A machine that is needed for the blob does not answer; trying again may help."""

    def __init__(self, message: str) -> None:
        super().__init__(message, code="blob_unreachable")


def error_of(code: str, message: str) -> UnknownBlob | BadBlob:
    """Returns the exception for an error that another machine has reported."""
    if code == UnknownBlob.code:
        return UnknownBlob("", message)
    if code in ("too_large", "disk_full"):
        return NoRoom(message)
    return BadBlob(message, code=code)
