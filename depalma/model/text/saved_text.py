"""The one reader of texts that users save or paste: UTF-8, or UTF-16 with a byte-order mark. [pure]"""

from __future__ import annotations

import codecs
import re

from depalma.errors import ConfigError

#: What mail programs and web pages put into long words.
_INVISIBLE = dict.fromkeys(map(ord, "\ufeff\u200b\u200c\u200d\u200e\u200f\u2060\xad"))
_QUOTES = ('""', "''", "``", "<>", "“”", "„“", "‘’", "«»")


class BadText(ConfigError):
    """The bytes are no text; the message names the file, the line and the remedy."""


def decode(data: bytes, where: object, *, keep_bytes: bool = False) -> str:
    """Returns the text without byte-order marks, its lines ended by LF.

    With `keep_bytes`, bytes that are not UTF-8 become surrogates, as in names of files. Errors: BadText, which begins
    with `where`.
    """
    encoding = "UTF-16" if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) else "UTF-8"
    try:
        text = data.decode(encoding, "surrogateescape" if keep_bytes else "strict")
    except UnicodeDecodeError as error:
        line = _with_lf(data[: error.start].decode(encoding)).count("\n") + 1
        place = f"byte {data[error.start]:#x} at {error.start}, in line {line}"
        raise BadText(f"{where}: not {encoding}: {place}; save it as UTF-8") from None
    # Files that were joined have a mark each, and `copy` of Windows ends them with Ctrl-Z.
    text = _with_lf(text).lstrip("\ufeff").replace("\n\ufeff", "\n").removesuffix("\x1a")
    if "\0" in text:
        line = text.count("\n", 0, text.index("\0")) + 1
        raise BadText(f"{where}: not a text file: read as {encoding}, line {line} has a NUL byte; save it as UTF-8")
    return text


def lines(text: str) -> list[str]:
    """Splits a decoded text at LF only. `str.splitlines` would also split at form feeds and the like."""
    found = text.split("\n")
    return found if found[-1] else found[:-1]


def secret_of(data: bytes, where: object) -> str:
    """Returns the secret that a file holds. Errors: BadText."""
    return pasted_secret(decode(data, where))


def pasted_secret(text: str) -> str:
    """Returns a token that Depalma has made without the line breaks, indentation and quotes that a mail has added.

    Any other text is only trimmed: a token that somebody made up may have blanks and quotes of its own.
    """
    text = text.translate(_INVISIBLE).strip()
    joined = "".join(line.lstrip("> \t").strip() for line in text.splitlines())
    if joined[:1] + joined[-1:] in _QUOTES:
        joined = joined[1:-1]
    return joined if re.fullmatch(r"[\w.-]{32,}", joined, re.ASCII) else text


def _with_lf(text: str) -> str:
    """Converts the line endings of Windows and of classic Mac OS to LF."""
    if "\n" not in text:
        return text.replace("\r", "\n")  # as spreadsheets on a Mac save
    return text.replace("\r\r\n", "\n").replace("\r\n", "\n").removesuffix("\r")
