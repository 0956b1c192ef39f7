"""The files that builds add to a snapshot, such as `_version.py`. They come from the cache, or with fetched code."""

from __future__ import annotations

import json
import os
import posixpath
from pathlib import Path

import msgspec

from depalma.client.project.request import ProjectError
from depalma.files.tree_packing import scan
from depalma.files.walker import Found, look_at, walk
from depalma.model.projects import FETCHED_FILES, OWN_PACKAGES, PRODUCTS_LIST


def products_at(places: dict[Path, str], products: dict[str, str]) -> list[Found]:
    """Returns the cached build products as files of a project snapshot.

    `places` says where the snapshot has each source directory. Errors: OSError.
    """
    files = []
    for original, kept in products.items():
        directory = next((parent for parent in Path(original).parents if parent in places), None)
        if directory is not None:
            name = posixpath.join(places[directory], Path(original).relative_to(directory).as_posix())
            files.append(look_at(name, kept))
    return files


def list_of(products: list[Found], file: Path) -> Found:
    """Returns the file PRODUCTS_LIST for a project snapshot, which names its build products.

    The content is kept in `file`. Errors: OSError.
    """
    data = json.dumps(sorted({found.name for found in products})).encode()
    if not file.exists() or file.read_bytes() != data:  # A new time would make a new snapshot.
        file.write_bytes(data)
    return look_at(PRODUCTS_LIST, str(file))


def fetched_packages(top: Path) -> list[Found]:
    """Returns the files of the project's own packages in the code that `result --code` has fetched to `top`.

    These are their metadata, their programs, and sources from outside the project. Errors: OSError.
    """
    if not (top / OWN_PACKAGES).is_dir():
        return []
    files = scan(top / OWN_PACKAGES, lambda name, _: f"{OWN_PACKAGES}/{name}" == FETCHED_FILES)
    return [found._replace(name=f"{OWN_PACKAGES}/{found.name}") for found in files]


def fetched_products(top: Path) -> list[Found]:
    """Returns the files that builds had added to a job's code, such as `_version.py`, once that is fetched to `top`.

    Its `.gitignore` would leave them out of a new project snapshot. Errors: ProjectError, OSError.
    """
    if not (top / PRODUCTS_LIST).exists():
        return []
    try:
        names = msgspec.json.decode((top / PRODUCTS_LIST).read_bytes(), type=set[str])
    except msgspec.DecodeError as error:
        raise ProjectError(f"{top / PRODUCTS_LIST} is damaged ({error}); fetch the code again") from None
    # The list may be somebody else's. Walking finds only what really lies in the directory.
    wanted = names | {parent.as_posix() for name in names for parent in Path(name).parents}
    return [found for found in walk(os.fspath(top), lambda name, _: name not in wanted) if found.name in names]
