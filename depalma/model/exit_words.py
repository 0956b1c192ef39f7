"""Exit codes and signals of tasks in words. [pure]"""

from __future__ import annotations

from depalma.model.checkpoints import NOT_COMMITTED

#: How the last line of a task's error begins if no host could install its packages. The installer's lines come before.
NOT_INSTALLED = "the project's environment cannot be installed"
IMAGE_NOT_INSTALLED = "the image cannot be installed"
#: By the numbers of Linux, on which tasks run, whatever system reads this.
_SIGNALS = {
    1: "SIGHUP: hang-up",
    2: "SIGINT: interrupted",
    3: "SIGQUIT: told to quit",
    4: "SIGILL: illegal instruction, perhaps built for another processor",
    5: "SIGTRAP: breakpoint",
    6: "SIGABRT: aborted",
    7: "SIGBUS: bus error",
    8: "SIGFPE: arithmetic error",
    9: "SIGKILL: killed, perhaps for lack of memory",
    10: "SIGUSR1",
    11: "SIGSEGV: segmentation fault",
    12: "SIGUSR2",
    13: "SIGPIPE: broken pipe",
    14: "SIGALRM: alarm",
    15: "SIGTERM: told to end",
    24: "SIGXCPU: out of processor time",
    25: "SIGXFSZ: file too large",
    31: "SIGSYS: forbidden system call",
}
_EXIT_CODES = {126: "not executable", 127: "command not found"} | {
    128 + number: f"as after {words}" for number, words in _SIGNALS.items()
}


def cause_of(exit_code: int | None, signal: int | None, error: str) -> str:
    """Returns in one line what ended a task: its error, if that says more than a number."""
    lines = error.strip().splitlines()
    if lines and (NOT_COMMITTED in lines[0] or not error.startswith(("exit code ", "killed by "))):
        ends_with_cause = error.startswith("Traceback") or lines[-1].startswith((NOT_INSTALLED, IMAGE_NOT_INSTALLED))
        return lines[-1] if ends_with_cause else lines[0]
    if signal:
        return f"signal {signal}" + (f" ({_SIGNALS[signal]})" if signal in _SIGNALS else "")
    if exit_code:
        return f"exit code {exit_code}" + (f" ({_EXIT_CODES[exit_code]})" if exit_code in _EXIT_CODES else "")
    return lines[0] if lines else ""
