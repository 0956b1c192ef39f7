"""Why a blob cannot be read or stored. `BadBlob` and its subclasses carry their error code of the API."""

from __future__ import annotations

from depalma.model.data.digests import BadBlob

__all__ = ["BadBlob", "NoMajority", "NoRoom", "OverQuota", "StoreFull", "UnknownBlob", "Unreachable", "error_of"]


class UnknownBlob(Exception):
    """No machine that can be reached has the blob."""

    code = "unknown_blob"

    def __init__(self, digest: str, message: str = "") -> None:
        super().__init__(message or f"no reachable master has blob {digest}; upload it first: PUT /v1/blobs/{digest}")
        self.digest = digest


class NoMajority(Exception):
    """Too few masters could store the blob; trying again is cheap, because those that could still have it."""


class NoRoom(BadBlob):
    """The blob does not fit on a disk, or into its budget."""

    def __init__(self, message: str) -> None:
        super().__init__(message, code="too_large")


class StoreFull(NoRoom):
    """The blob would fit into the cluster if other data were removed.

    Users get the code of `NoRoom`. Agents get another one, on which they try again.
    """

    CODE_FOR_AGENTS = "no_room"


class OverQuota(BadBlob):
    """A user, a tag or a group may not store more."""

    def __init__(self, message: str) -> None:
        super().__init__(message, code="over_quota")


class Unreachable(BadBlob):
    """A machine that is needed for the blob does not answer; trying again may help."""

    def __init__(self, message: str) -> None:
        super().__init__(message, code="blob_unreachable")


def error_of(code: str, message: str) -> UnknownBlob | BadBlob:
    """Returns the exception for an error that another machine has reported."""
    if code == UnknownBlob.code:
        return UnknownBlob("", message)
    if code == StoreFull.CODE_FOR_AGENTS:
        return StoreFull(message)
    if code in ("too_large", "disk_full"):
        return NoRoom(message)
    return BadBlob(message, code=code)
