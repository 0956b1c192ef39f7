"""Exit codes and signals of tasks in words. [pure]"""

from __future__ import annotations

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


def status_in_words(exit_code: int | None, signal: int | None) -> str:
    """Returns a signal or an exit code with what it usually means; empty for a success."""
    if signal:
        return f"signal {signal}" + (f" ({_SIGNALS[signal]})" if signal in _SIGNALS else "")
    if exit_code:
        return f"exit code {exit_code}" + (f" ({_EXIT_CODES[exit_code]})" if exit_code in _EXIT_CODES else "")
    return ""
