"""Tunes the garbage collector of a master."""

from __future__ import annotations

import gc

_HARDLY_EVER = 200_000


def spare_old_objects() -> None:
    """Long-lived objects are many and have no cycles: scanning them repeatedly would block the event loop."""
    gc.freeze()
    # Short collections of 1 or 2 ms: on a loaded machine, one of 40 ms blocked the event loop for 300 ms. The total
    # is the same: an object is scanned twice while it is young, and then once per thousand million new ones.
    gc.set_threshold(1_000, 5, _HARDLY_EVER)
    if gc.get_threshold()[2] != _HARDLY_EVER:
        # The incremental collector of 3.14.0 has no third value, and the second says how slowly it scans what is old.
        # With 5, two million new objects cost 229 s of collections there; so they cost 0.2 s.
        gc.set_threshold(1_000, _HARDLY_EVER)
