"""The exceptions of the package for its users.

An error's docstring is its default message.
"""

from __future__ import annotations


class DepalmaError(Exception):
    """Something went wrong in Depalma."""

    def __init__(self, message: str | None = None) -> None:
        super().__init__(message or (type(self).__doc__ or "").strip())


class NoLeader(DepalmaError):
    """No leading master could be reached within the deadline."""


class HoldersSilent(NoLeader):
    """The leader answers, but the hosts that have the wanted data do not. As after any `NoLeader`, try again later."""


class Rejected(DepalmaError):
    """The cluster refused the request; nothing was changed.

    `code` is a stable word for programs (`unknown_job`, `bad_field`, `not_authorised`, …). For some codes, `cause` is
    a further such word. If an earlier attempt of the same write got no answer, the message says that its outcome is
    not known.
    """

    def __init__(self, message: str | None = None, *, code: str = "rejected", cause: str = "") -> None:
        super().__init__(message)
        self.code = code
        self.cause = cause


class JobFailed(DepalmaError):
    """A task of the job failed; the remote exception, if any, is the cause.

    Where Python allows it, this is also an instance of that exception's class, and has its attributes.
    `code` names the limit that it exceeded, or what was wrong with its files (`memory_limit`, `bad_outputs`, …); it is
    empty if the task itself failed.
    """

    code = ""


class JobLost(JobFailed):
    """The host of a task that may not be restarted was lost."""


class JobCancelled(DepalmaError):
    """The job was cancelled."""


class TaskPruned(DepalmaError):
    """The task was stopped as a trial that had fallen behind, so it has no result. That is no failure of its job."""


class JobTimeout(JobFailed):
    """A task ran longer than its time limit."""


class RemoteError(DepalmaError, RuntimeError):
    """A function raised an exception that cannot be rebuilt here, mostly because only the host has its class.

    `type_name` is the name of that class (`package.module.Class`), `message` what the exception said.
    """

    type_name = ""
    message = ""


class HostMismatch(DepalmaError):
    """The host cannot run this: its Python differs from the one that made the function."""


class ConfigError(DepalmaError):
    """The configuration is invalid; the message names the file, the field and what is allowed."""


class ArchiveError(DepalmaError):
    """The archive is damaged or not made by Depalma; nothing was unpacked."""


class CheckpointFailed(DepalmaError):
    """A checkpoint was not committed. The version before it still holds."""
