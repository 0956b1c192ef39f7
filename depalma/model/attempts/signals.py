"""The signals that may be sent to tasks, and exit codes and signals in words. [pure]

Signals go by name, since their numbers differ between systems.
"""

from __future__ import annotations

from typing import NamedTuple

from depalma.model.text.quantities import parse_duration

#: By their numbers on Linux for x86 and ARM.
_BY_NUMBER = {
    1: "HUP", 2: "INT", 3: "QUIT", 6: "ABRT", 9: "KILL", 10: "USR1", 12: "USR2", 14: "ALRM", 15: "TERM", 18: "CONT",
    19: "STOP", 20: "TSTP", 21: "TTIN", 22: "TTOU", 23: "URG", 24: "XCPU", 28: "WINCH",
}  # fmt: skip
SIGNALS = tuple(_BY_NUMBER.values())
#: The signals that can warn a task. A program cannot handle KILL and STOP.
WARNING_SIGNALS = tuple(name for name in SIGNALS if name not in ("KILL", "STOP"))
#: Before a name, as in `main:USR1`, these choose the processes as Slurm does (agent/monitor/task_signals.py).
_TARGETS = ("main", "steps", "all")
#: How long before its end a task is warned if its job does not say; as in Slurm.
DEFAULT_WARNING_S = 60.0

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


class SignalOption(NamedTuple):
    """The fields of a job specification that `USR1@120` stands for."""

    warn_signal: str
    warn_before_s: float


def signal_named(text: str, allowed: tuple[str, ...] = SIGNALS) -> str:
    """Returns `USR1` for `USR1`, `sigusr1` or `10`. A prefix such as `main:` is kept. Errors: ValueError."""
    target, colon, name = text.strip().rpartition(":")
    name = name.upper().removeprefix("SIG")
    if name.isdecimal() and len(name) <= 2:
        name = _BY_NUMBER.get(int(name), name)
    if name not in allowed or (colon and target not in _TARGETS):
        raise ValueError(f"{text[:80]!r} given; allowed: {', '.join(allowed)}")
    return target + colon + name


def is_warning_signal(text: str) -> bool:
    """Returns whether a text is exactly what `signal_named` makes of a signal that a program can handle."""
    target, colon, name = text.rpartition(":")
    return name in WARNING_SIGNALS and (not colon or target in _TARGETS)


def parse_signal_option(text: str) -> SignalOption:
    """Reads `USR1`, `USR1@120` or `USR1@2m`; `@2m` sets only the time, for tasks that poll. Errors: ValueError."""
    name, has_time, duration = text.partition("@")
    before_s = parse_duration(duration) if has_time else DEFAULT_WARNING_S
    if before_s <= 0:
        raise ValueError(f"{text[:80]!r} leaves no time after the warning; write it like USR1@120")
    if has_time and not name:
        return SignalOption("", before_s)
    return SignalOption(signal_named(name, WARNING_SIGNALS), before_s)


def status_in_words(exit_code: int | None, signal: int | None) -> str:
    """Returns a signal or an exit code with what it usually means; empty for a success."""
    if signal:
        return f"signal {signal}" + (f" ({_SIGNALS[signal]})" if signal in _SIGNALS else "")
    if exit_code:
        return f"exit code {exit_code}" + (f" ({_EXIT_CODES[exit_code]})" if exit_code in _EXIT_CODES else "")
    return ""
