"""The package indexes that are known to have no private packages. It needs no library that a task's Python lacks."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from functools import cache

from depalma.errors import ConfigError

_OF_PYTORCH = r"https://download\.pytorch\.org/.*|.*/whl/(nightly/)?(cpu|xpu|cu[0-9]+|rocm[0-9.]+)/?"
#: NVIDIA's images give this one to pip.
_OF_NVIDIA = r"https://pypi\.(ngc\.)?nvidia\.com(/.*)?"


@cache
def pypi_url(uv: str = "", python: str = "") -> str:
    """Returns the index that uv searches if it has no settings, which is PyPI. By default, the programs are ours.

    It is empty in a task, which has no uv. PyPI then counts as one of the user's own indexes. Errors: ConfigError.
    """
    if not uv:
        try:
            from depalma.common.files.package_files import uv_program
        except ImportError:
            return ""
        uv = uv_program()
    words = [uv, "pip", "compile", "--no-config", "--no-cache", "--emit-index-url", "-"]
    words.append(f"--python={python or sys.executable}")
    variables = {name: value for name, value in os.environ.items() if not name.startswith("UV_")}
    done = subprocess.run(words, env=variables, input="", capture_output=True, text=True, check=False)
    found = re.search(r"(?m)^--index-url (\S+)", done.stdout)
    if found is None:
        raise ConfigError(f"uv does not tell which index is its default: {done.stderr.strip()}")
    return found[1]


def is_pypi(url: str, *programs: str) -> bool:
    """Returns whether a URL is that of PyPI. `programs` are those of `pypi_url`."""
    return url.startswith("https://") and url.rstrip("/") == pypi_url(*programs)


def is_pytorch_index(url: str) -> bool:
    """Returns whether a URL is that of an index of PyTorch, or of a mirror of one."""
    return re.fullmatch(_OF_PYTORCH, url) is not None


def is_public(url: str, *programs: str) -> bool:
    """Returns whether an index is that of PyPI, PyTorch or NVIDIA."""
    return is_pytorch_index(url) or re.fullmatch(_OF_NVIDIA, url) is not None or is_pypi(url, *programs)
