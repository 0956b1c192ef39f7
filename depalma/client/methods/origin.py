"""The methods of both clients that say how a result was made."""

from __future__ import annotations

import os
from collections.abc import Iterable
from pathlib import Path

from depalma.client.api_call import ApiCall, file_method
from depalma.client.decoding import decoded
from depalma.client.jobs.origin import find_origin
from depalma.client.methods.jobs import HasId, ids_of
from depalma.client.submission.job_fields import texts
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

    @file_method
    def write_graph(
        self,
        result: str | os.PathLike[str] | int | HasId,
        directory: str | os.PathLike[str],
        *,
        env: Iterable[str] = (),
    ) -> ApiCall[Path]:
        """Writes the steps behind a result as a graph, as `depalmactl origin --output` does, and returns its file.

        `directory` must be new or empty, and the graph is submitted from there. Only the variables in `env` get their
        values. Errors: those of `origin`; FileExistsError; Rejected (output_incomplete) after a graph with gaps.
        """
        from depalma.client.transfers.graph_directory import write_graph  # loads YAML and tarfile

        named = result if isinstance(result, str | os.PathLike) else str(ids_of([result])[0])
        return (yield from write_graph((yield from find_origin(named)), directory, texts("env", env)))
