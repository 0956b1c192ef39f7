"""Where the pickle of a call or function has its fingerprint, by which the leader compares it for `reuse`. [pure]

The client makes the fingerprint (shipping/fingerprints.py), since masters load no pickle. It stands first, as bytes
that are pushed and popped, so the pickle loads as any other.
"""

from __future__ import annotations

import pickle

_DIGEST_BYTES = 16
_LABEL = b"DPF1"
_BEGINNING = pickle.SHORT_BINBYTES + bytes([len(_LABEL) + _DIGEST_BYTES]) + _LABEL
PREFIX_BYTES = len(_BEGINNING) + _DIGEST_BYTES + len(pickle.POP)


def as_prefix(digest: bytes) -> bytes:
    """Returns the opcodes that give a pickle the first bytes of this digest as its fingerprint."""
    return _BEGINNING + digest[:_DIGEST_BYTES] + pickle.POP


def fingerprint_in(pickled: bytes) -> bytes:
    """Returns the fingerprint of a pickle, given at least its first PREFIX_BYTES; no bytes if it has none."""
    return pickled[:PREFIX_BYTES] if pickled.startswith(_BEGINNING) else b""
