"""`depalmactl`, the command line."""

import gc

from depalma.ctl.deferred_imports import import_libraries

# Looking for cycles among modules, while they are imported and again at exit, would be a sixth of a short command.
gc.set_threshold(50_000)
import_libraries()
