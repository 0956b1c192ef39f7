"""Reads `ca.crt`, which users pass around by mail and save with any editor."""

from __future__ import annotations

import errno
from pathlib import Path

from depalma.common.files import whole_files
from depalma.model.text import saved_text


def read_pem(file: Path) -> str:
    """Returns the text as ASCII, its lines neither indented nor quoted. Errors: OSError, also if it is no text."""
    try:
        text = saved_text.decode(whole_files.read(file), "it holds no certificate", keep_bytes=True)
    except saved_text.BadText as error:
        raise OSError(errno.EINVAL, str(error), str(file)) from error
    lines = saved_text.lines(text.replace("\xa0", " ").encode("ascii", "ignore").decode())
    return "\n".join(line.lstrip("> \t").rstrip() for line in lines) + "\n"
