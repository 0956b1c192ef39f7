"""`depalmactl`: a file a command."""

from depalma.ctl.deferred_imports import import_libraries

import_libraries()
