"""Says which objects can be pickled without harm while they are still in use.

Some classes close their files or drop attributes in `__getstate__`, and restore them only in the copy.
"""

from __future__ import annotations

import copyreg
import sys
from types import FunctionType

_HOOKS = ("__getstate__", "__reduce__", "__reduce_ex__")
#: The hooks of these packages leave their objects usable, and are the only way to their contents.
_TRUSTED_PACKAGES = sys.stdlib_module_names | {"numpy", "pandas", "torch"}


def has_unknown_hook(kind: type) -> bool:
    """Returns whether pickling an object of this class runs Python code that might change the object."""
    hooks = [copyreg.dispatch_table.get(kind), *(getattr(kind, name) for name in _HOOKS)]
    packages = (str(hook.__module__).partition(".")[0] for hook in hooks if type(hook) is FunctionType)
    return not _TRUSTED_PACKAGES.issuperset(packages)
