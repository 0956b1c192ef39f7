"""The method of both clients that says how a result was made."""

from __future__ import annotations

import os

from depalma.client.api_call import ApiCall, file_method
from depalma.client.decoding import decoded
from depalma.client.jobs.origin import find_origin
from depalma.client.methods.jobs import HasId, ids_of
from depalma.model.api.origin_views import ResultOrigin


class OriginMethods:
    """How results were made."""

    @file_method
    def origin(self, result: str | os.PathLike[str] | int | HasId) -> ApiCall[ResultOrigin]:
        """Returns the steps behind a file, a job, a task such as `"42.7"` or a graph, as `depalmactl origin` does.

        A file is found by its bytes. Errors: Rejected (not_found if no job has the file, unknown_job), OSError.
        """
        named = result if isinstance(result, str | os.PathLike) else str(ids_of([result])[0])
        return decoded((yield from find_origin(named)), ResultOrigin)
