"""Says which files of a project act through its installed packages, and not through its snapshot. [pure]"""

from __future__ import annotations

import re
from collections.abc import Collection

from depalma.model.projects import OWN_PACKAGES

#: A compiler may read such files from anywhere in the project or the repository, as with `-I../include`.
COMPILED_SUFFIXES = (
    ".h", ".hh", ".hpp", ".hxx", ".h.in", ".inc", ".inl", ".ipp", ".tpp", ".c", ".cc", ".cpp", ".cxx", ".cu", ".cuh",
    ".pxd", ".pxi", ".pyx", ".f", ".F", ".f90", ".F90", ".rs", "CMakeLists.txt", ".cmake", "Cargo.toml", "Cargo.lock",
)  # fmt: skip
_DEPENDENCY_FILE = re.compile(
    r"(^|/)((requirements|constraints)[^/]*\.(txt|in)|requirements/[^/]*\.txt|(pyproject|pylock|pixi)\.toml"
    r"|setup\.(py|cfg)|(uv|poetry|pdm|pixi|Pipfile)\.lock|Pipfile|(environment|conda-lock)\.ya?ml)$"
)
_INLINE_METADATA = re.compile(rb"(?m)^# /// script\r?\n(?:#(?! ///).*\n)*")


def decides_packages(path: str, built: Collection[str]) -> bool:
    """Returns whether editing this file of a project may change its installed packages.

    That holds for locks and lists of requirements, and for the sources of the packages in `built`, which has the import
    names of the packages that were sent as files.
    """
    if _DEPENDENCY_FILE.search(path):
        return True
    if not built or path.startswith(f"{OWN_PACKAGES}/"):
        return False
    # A package below the top, as in `src/NAME`, is imported from its wheel, with its Python modules.
    return path.endswith(COMPILED_SUFFIXES) or any(f"/{name}/" in path for name in built)


def inline_metadata(script: bytes) -> bytes:
    """Returns the `# /// script` block (PEP 723) in which a script lists its packages; empty if it has none."""
    match = _INLINE_METADATA.search(script)
    return match[0] if match else b""
