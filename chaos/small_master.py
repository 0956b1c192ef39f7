"""Runs the real master with small journal segments, so that it compacts within seconds, and with failpoints in its
disk.

`python -m chaos.small_master --config FILE --id m1`; the sizes and the network namespace are in the environment.
"""

from __future__ import annotations

import os
import sys
from functools import partial
from typing import Any

from chaos import network, variants
from chaos.failpoints import DyingDisk
from depalma.consensus import ReplicaSettings, replica
from depalma.master import daemon

#: field of ReplicaSettings → its environment variable
FIELDS = {"segment_bytes": "DEPALMA_CHAOS_SEGMENT_BYTES", "keep_entries": "DEPALMA_CHAOS_KEEP_ENTRIES"}
NAMESPACE = "DEPALMA_CHAOS_NAMESPACE"


def main() -> int:
    """Runs depalma-master as the environment says."""
    network.enter(os.environ[NAMESPACE])
    sizes: dict[str, Any] = {field: int(os.environ[name]) for field, name in FIELDS.items() if name in os.environ}
    vars(daemon)["ReplicaSettings"] = partial(ReplicaSettings, **sizes)  # where the master creates its settings
    vars(replica)["FileDisk"] = DyingDisk
    variants.install()
    return daemon.main()


if __name__ == "__main__":
    sys.exit(main())
