"""Which paths a transferred directory may contain, and how they are written where only Unicode text is allowed."""

from __future__ import annotations

import re
from collections.abc import Mapping

MAX_DEPTH = 100
#: Linux allows 4096 bytes. The other half is left for the path of the directory in which the files arrive.
MAX_PATH_BYTES = 2048
_MAX_NAME_BYTES = 255
_LISTED, _LISTED_CHARACTERS = 5, 100
#: Control characters, the backslash, and the surrogates by which Python represents bytes that are not UTF-8.
ODD_CHARACTER = re.compile(r"[\x00-\x1f\x7f\\\ud800-\udfff]")
_ESCAPE = re.compile(rb"\\x([0-9a-f]{2})")


def path_problem(name: str, depth: int = MAX_DEPTH) -> str:
    """Returns why a relative path cannot be transferred; empty if it can."""
    encoded = name.encode(errors="replace")
    parts = encoded.split(b"/")
    if name.startswith("/"):
        return "an absolute path"
    if b"" in parts or b"." in parts or b".." in parts:
        return "a path with an empty part, '.' or '..'"
    if "\0" in name:
        return "a name with a zero byte"
    if len(parts) > depth:
        return f"deeper than {depth} directories"
    if max(map(len, parts)) > _MAX_NAME_BYTES:
        return f"a name longer than {_MAX_NAME_BYTES} bytes"
    if len(encoded) > MAX_PATH_BYTES:
        return f"a path longer than {MAX_PATH_BYTES} bytes"
    return ""


def escaped(name: str) -> str:
    r"""Returns a name that JSON and MessagePack can hold: the byte of each odd character is written like `\xff`."""
    return ODD_CHARACTER.sub(lambda match: f"\\x{ord(match[0]) & 0xFF:02x}", name)


def unescaped(text: str) -> str:
    """Returns the name, as the file system has it, for a text that `escaped` has made."""
    if "\\" not in text:
        return text
    return _ESCAPE.sub(lambda match: bytes([int(match[1], 16)]), text.encode()).decode(errors="surrogateescape")


def parents_of(name: str) -> list[str]:
    """Returns `["a", "a/b"]` for `a/b/c`."""
    parts = name.split("/")
    return ["/".join(parts[:length]) for length in range(1, len(parts))]


def listed(reasons: Mapping[str, str]) -> str:
    """Lists the first of some files for users, each with what is wrong with it."""
    first = [f"{name[:_LISTED_CHARACTERS]!r} ({reasons[name]})" for name in sorted(reasons)[:_LISTED]]
    return ", ".join(first) + (f" and {len(reasons) - _LISTED} more" if len(reasons) > _LISTED else "")
