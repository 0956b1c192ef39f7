"""The one reader of texts that users save or paste, whatever their editor or mail program made of them. [pure]"""

from __future__ import annotations

import codecs
import re

from depalma.errors import ConfigError

#: UTF-32 first: its mark begins like that of UTF-16.
_MARKS = (
    (codecs.BOM_UTF32_LE, "UTF-32-LE"),
    (codecs.BOM_UTF32_BE, "UTF-32-BE"),
    (codecs.BOM_UTF16_LE, "UTF-16-LE"),
    (codecs.BOM_UTF16_BE, "UTF-16-BE"),
    (codecs.BOM_UTF8, "UTF-8"),
)
#: Latin-1 as Windows extends it, with the euro sign and typographic quotes.
_LATIN_1 = "cp1252"
_LETTERS = "À-ÖØ-öø-ÿœŒ"
_SIGNS = "€£§©®°±²³×÷«»¿¡„“”‘…•™½¼ºª"
_SIGNS_IN_WORDS = "’´–—·µ\xa0\xad"
#: What mail programs and web pages put into long words.
_INVISIBLE = dict.fromkeys(map(ord, "\ufeff\u200b\u200c\u200d\u200e\u200f\u2060\xad"))
_QUOTES = ('""', "''", "``", "<>", "“”", "„“", "‘’", "«»")


class BadText(ConfigError):
    """The bytes are no text; the message names the file, the line and the encoding."""


def decode(data: bytes, where: object, *, keep_bytes: bool = False, latin_1: bool = True) -> str:
    """Returns the text without byte-order marks, its lines ended by LF.

    With `keep_bytes`, bytes of no known encoding become surrogates, as in names of files. Errors: BadText, which begins
    with `where`.
    """
    declared = _wide_or_marked(data)
    encoding = declared or "UTF-8"
    try:
        text = data.decode(encoding)
    except UnicodeDecodeError as error:
        if not declared and latin_1 and _is_latin_1(data):
            text = data.decode(_LATIN_1)
        elif not declared and keep_bytes:
            text = data.decode(encoding, "surrogateescape")
        else:
            line = _with_lf(data[: error.start].decode(encoding)).count("\n") + 1
            place = f"byte {data[error.start]:#x} at {error.start}, in line {line}"
            raise BadText(f"{where}: not {encoding}: {place}; save it as UTF-8") from None
    # Files that were joined have a mark each, and `copy` of Windows ends them with Ctrl-Z.
    text = _with_lf(text).lstrip("\ufeff").replace("\n\ufeff", "\n").removesuffix("\x1a")
    if "\0" in text:
        line = text.count("\n", 0, text.index("\0")) + 1
        raise BadText(f"{where}: not a text file: read as {encoding}, line {line} has a NUL byte")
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


def _wide_or_marked(data: bytes) -> str:
    """Returns the encoding that a byte-order mark names, or UTF-16 if the zero bytes suggest it; otherwise empty."""
    for mark, encoding in _MARKS:
        if data.startswith(mark):
            return encoding
    if b"\0" in data and len(data) % 2 == 0:
        for encoding, low, high in (("UTF-16-LE", data[::2], data[1::2]), ("UTF-16-BE", data[1::2], data[::2])):
            # Without a line end it might as well be a list of letters, each ended by NUL.
            if b"\n" in low and b"\0" not in low and high.count(0) > len(high) * 0.6:
                return encoding
    return ""


def _is_latin_1(data: bytes) -> bool:
    """Guesses whether bytes that are not UTF-8 are a Western language in Latin-1.

    Any bytes decode as Latin-1, so decoding proves nothing. But text in another encoding then has rare signs, signs
    within words, or words made only of accented letters.
    """
    text = data.decode(_LATIN_1, "replace")
    if re.search(f"[ÂÃ][^\0-\x7f{_LETTERS}]|â€", text):  # a part of it is UTF-8
        return False
    if re.search(f"[^\0-\x7f{_LETTERS}{_SIGNS}{_SIGNS_IN_WORDS}]|[A-Za-z][{_SIGNS}]+[a-z]", text):
        return False
    words = [word for word in re.findall(f"[A-Za-z{_LETTERS}]+", text) if not word.isascii()]
    usual = sum(bool(re.search("[A-Za-z]|^[äöüÄÖÜßàè]+$", word)) for word in words)
    return 2 * usual >= len(words)
