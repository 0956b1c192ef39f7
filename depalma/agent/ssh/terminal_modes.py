"""Gives a terminal the modes of the client's terminal, such as its erase key (RFC 4254, section 8)."""

from __future__ import annotations

import termios
from collections.abc import Mapping

_INPUT, _OUTPUT, _LOCAL, _KEYS = 0, 1, 3, 6
#: Names by their numbers in the protocol. Speed and parity are left out: they mean something only on a serial line.
_NAMES = {
    _KEYS: (1, "VINTR VQUIT VERASE VKILL VEOF VEOL VEOL2 VSTART VSTOP VSUSP VDSUSP VREPRINT VWERASE VLNEXT VFLUSH "
               "VSWTCH VSTATUS VDISCARD"),
    _INPUT: (30, "IGNPAR PARMRK INPCK ISTRIP INLCR IGNCR ICRNL IUCLC IXON IXANY IXOFF IMAXBEL IUTF8"),
    _LOCAL: (50, "ISIG ICANON XCASE ECHO ECHOE ECHOK ECHONL NOFLSH TOSTOP IEXTEN ECHOCTL ECHOKE PENDIN"),
    _OUTPUT: (70, "OPOST OLCUC ONLCR OCRNL ONOCR ONLRET"),
}  # fmt: skip
#: Linux has it, and Python's `termios` does not.
_UNNAMED = {"IUTF8": 0o40000}
_NO_KEY = 255


def set_modes(terminal: int, modes: Mapping[int, int]) -> None:
    """Applies the SSH client's terminal modes to a terminal, and skips those that Linux lacks."""
    attributes = termios.tcgetattr(terminal)
    for field, (first, names) in _NAMES.items():
        for number, name in enumerate(names.split(), first):
            constant = getattr(termios, name, _UNNAMED.get(name))
            if constant is None or number not in modes:
                continue
            if field == _KEYS:
                attributes[field][constant] = bytes([modes[number] if modes[number] < _NO_KEY else 0])
            else:
                attributes[field] = attributes[field] | constant if modes[number] else attributes[field] & ~constant
    termios.tcsetattr(terminal, termios.TCSANOW, attributes)
