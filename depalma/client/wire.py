"""The frames of a result stream, for programs that read `POST /v1/results` themselves (see `model/wire.py`)."""

from depalma.model.wire import FrameReader, ResultBatch, TaskResult

__all__ = ["FrameReader", "ResultBatch", "TaskResult"]
