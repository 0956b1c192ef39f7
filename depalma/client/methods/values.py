"""`put`, of both clients."""

from __future__ import annotations

from depalma.client import functions
from depalma.client.api_call import ApiCall, api_method
from depalma.client.uploads import upload_attachments
from depalma.shipping.stored_value import StoredValue


class ValueMethods:
    """Values that many calls share."""

    @api_method
    def put(self, value: object) -> ApiCall[StoredValue]:
        """Pickles and uploads a value once; returns a handle that stands for it anywhere in a call.

        Tasks get the value as it is now, its large arrays read-only. Errors: pickling errors, Rejected (too_large).
        """
        handle = StoredValue(functions.dumps(value, "the value", stored=True), type(value).__qualname__)
        yield from upload_attachments([handle.data])
        return handle
