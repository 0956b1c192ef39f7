"""The frames of a result stream, for programs that read `POST /v1/results` themselves."""

from depalma.model.protocols.results import FrameReader, ResultBatch, TaskResult

__all__ = ["FrameReader", "ResultBatch", "TaskResult"]
