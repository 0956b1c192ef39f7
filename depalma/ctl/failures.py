"""How `depalmactl` fails: one clear line on stderr and an exit code that a script can act on."""

from __future__ import annotations

import json
import os

import click

from depalma.errors import DepalmaError, HoldersSilent, NoLeader, Rejected

FAILED = 1
USAGE = 2
NOT_FOUND = 3
UNREACHABLE = 4
REFUSED = 5
INTERRUPTED = 130
#: `run`, `wait` and `submit --wait` exit with the job's own code; these two are never a job's.
WAIT_TIMED_OUT = 124
OWN_FAILURE = 125

#: The codes of refusals which mean that something is not there yet, or is gone. They exit with FAILED, not REFUSED.
_FAILED_CODES = frozenset(
    {"not_finished", "no_result", "log_unavailable", "events_gone", "result_gone", "output_gone", "output_incomplete"}
)


#: The first words of click's own messages, which are put in lower case. Other messages may begin with a name, whose
#: case matters.
_CLICK_WORDS = frozenset({"No", "Invalid", "Missing", "Option", "Got", "Could", "Value", "Unknown"})


class Failure(DepalmaError):
    """The operation failed. `code` is a stable word for programs."""

    def __init__(self, message: str, *, exit_code: int = FAILED, code: str = "failed") -> None:
        super().__init__(message)
        self.exit_code = exit_code
        self.code = code


def report(error: Exception, *, as_json: bool, passes_job_code: bool) -> int:
    """Prints the error on stderr and returns the exit code."""
    code, word = _classify(error)
    # A command that exits with its job's code reports its own failures as 125, so that none is taken for the job's.
    # Wrong usage and an unknown job keep their codes: no job was run or waited for.
    if passes_job_code and code not in (USAGE, NOT_FOUND, WAIT_TIMED_OUT):
        code = OWN_FAILURE
    message = _message(error)
    if as_json:
        click.echo(json.dumps({"error": {"code": word, "message": message, "exit_code": code}}), err=True)
    else:
        click.echo(f"error: {message}", err=True)
    if code == FAILED and word == "internal" and os.environ.get("DEPALMA_DEBUG"):
        import traceback

        traceback.print_exception(error)
    return code


def _classify(error: Exception) -> tuple[int, str]:
    """Returns the exit code for an error, and the stable `code` that `-o json` reports."""
    if isinstance(error, (click.UsageError, UnicodeEncodeError)):
        return USAGE, "usage"
    if isinstance(error, Failure):
        return error.exit_code, error.code
    if isinstance(error, NoLeader):
        return UNREACHABLE, "blob_unreachable" if isinstance(error, HoldersSilent) else "no_leader"
    if isinstance(error, Rejected):
        return exit_code_of(error.code), error.code
    if isinstance(error, (DepalmaError, OSError, click.ClickException)):
        return FAILED, "failed"
    return FAILED, "internal"


def exit_code_of(code: str) -> int:
    """Returns the exit code for a refusal by the cluster."""
    if code.startswith("unknown_") or code == "job_gone":
        return NOT_FOUND
    if code in ("no_leader", "outcome_unknown", "unreachable"):
        return UNREACHABLE
    return FAILED if code in _FAILED_CODES else REFUSED


def _message(error: Exception) -> str:
    """Returns the one line that the user sees for an error."""
    if isinstance(error, click.UsageError):
        return _usage_message(error)
    if isinstance(error, click.ClickException):
        return error.format_message()
    if isinstance(error, DepalmaError):
        return str(error)
    if isinstance(error, UnicodeEncodeError):  # Nothing was sent, because the cluster stores only valid UTF-8.
        near = os.fsencode(error.object[max(0, error.start - 20) : error.end])
        return f"{near!r}: not UTF-8; allowed: text in UTF-8"
    if isinstance(error, OSError):
        return f"{error.filename}: {error.strerror}" if error.filename else str(error)
    if isinstance(error, ModuleNotFoundError) and error.name in ("fcntl", "grp", "pwd", "resource", "termios"):
        return "this command works with the files of masters or agents, and needs Linux: run it on one of them"
    return f"internal error: {type(error).__name__}: {error} (DEPALMA_DEBUG=1 shows where)"


def _usage_message(error: click.UsageError) -> str:
    """Returns a usage error of click in the style of our messages, with a pointer to the subcommand's help."""
    message = error.format_message().rstrip(".")
    if message.split(" ", 1)[0] in _CLICK_WORDS:
        message = message[:1].lower() + message[1:]
    path = error.ctx.command_path if error.ctx is not None else "depalmactl"
    if isinstance(error, click.MissingParameter) and error.ctx is not None:
        arguments = [one for one in error.ctx.command.params if isinstance(one, click.Argument)]
        if error.param in arguments[1:]:  # The user may just as well have left out an earlier one.
            message += f" (the arguments are {' '.join(one.human_readable_name for one in arguments)})"
    return f"{message}{'' if message.endswith('?') else '.'} Try: {path} --help"
