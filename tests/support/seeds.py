"""The seed from which all random tests take theirs.

CI derives it from the commit's tree, so each change meets new cases, and the same ones on every machine.
"""

from __future__ import annotations

import os

SEED = int(os.environ.get("DEPALMA_TEST_SEED", "0"))
