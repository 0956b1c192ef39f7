"""In a worker: the results of other tasks, which take the place of the futures in the running task's call.

The leader sends them as the pickle of a table from each future's key to the bytes of a small result, or to the digest
of a large one. In place of a large table it sends the digest of that. Stored jobs refer to `value_of` by name.
"""

from __future__ import annotations

import pickle
from typing import Any

from depalma.shipping import loading, results

#: The table of the running task, as it was sent.
pickled_table = b""
_table: dict[int, bytes | str] = {}


def begin_task(pickled: bytes) -> None:
    """Loads the table of source results for the next task, from its pickle or from the blob that the pickle names.

    Errors: OSError.
    """
    global pickled_table, _table
    table = pickle.loads(pickled) if pickled else {}
    if isinstance(table, str):
        table = pickle.loads(loading.mapped(table))
    pickled_table, _table = pickled, table


def value_of(key: int) -> Any:
    """Returns the value of a future. Its large arrays are mapped, and are copied only where the task writes to them."""
    result = _table.get(key)
    if result is None:
        raise RuntimeError("this call has a future among its arguments, but its job does not name that future's task")
    if isinstance(result, bytes):
        return results.load_value(result)
    return results.load_value(loading.mapped(result))
