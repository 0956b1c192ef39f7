"""Tells user code from what is installed: the standard library, site-packages, Depalma itself, the code log."""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from functools import lru_cache

_NEVER_SENT = frozenset({"depalma", "__main__", "__mp_main__", *sys.builtin_module_names})
#: For well-known modules that this machine lacks too: their own name would install something else, or nothing.
_PACKAGES = {
    "Bio": "biopython", "PIL": "pillow", "bs4": "beautifulsoup4", "cv2": "opencv-python", "dateutil": "python-dateutil",
    "skimage": "scikit-image", "sklearn": "scikit-learn",
}  # fmt: skip
_STANDARD = os.path.dirname(os.path.realpath(os.__file__)) + os.sep, os.path.join(sys.base_prefix, "DLLs", "")


def may_be_own(module: str) -> bool:
    """Returns False if a module is known to be installed, and so is not user code.

    It is quick enough for every call.
    """
    top = module.partition(".")[0]
    if top in _NEVER_SENT:
        return False
    file = attributes_of(top).get("__file__")
    return not isinstance(file, str) or not is_installed(file)


def attributes_of(module: str) -> dict[str, object]:
    """Returns the globals of an imported module, without triggering the load of a lazy one; empty if it is not
    imported.
    """
    try:
        found: dict[str, object] = object.__getattribute__(sys.modules.get(module), "__dict__")
    except AttributeError:
        return {}
    return found


@lru_cache(maxsize=4096)
def is_installed(path: str) -> bool:
    """Returns whether hosts are expected to have the module with this file by themselves."""
    real = os.path.realpath(path)
    if real.startswith(_STANDARD) or not {"site-packages", "dist-packages"}.isdisjoint(real.split(os.sep)):
        return True
    if (code_log := os.environ.get("DEPALMA_CODE_DIR")) and real.startswith(os.path.realpath(code_log) + os.sep):
        return True
    directory, name = os.path.split(path)
    if name.startswith("__init__."):
        directory, name = os.path.split(directory)
    return name in _recorded_in(directory)


@lru_cache(maxsize=256)
def _recorded_in(directory: str) -> frozenset[str]:
    """Returns the files and directories that an installer has put into a directory (`pip install --target`)."""
    names: set[str] = set()
    with suppress(OSError):
        for record in [f"{directory}/{name}/RECORD" for name in os.listdir(directory) if name.endswith(".dist-info")]:
            with suppress(OSError), open(record, encoding="utf-8", errors="replace") as file:
                names.update(line.partition(",")[0].partition("/")[0] for line in file)
    return frozenset(names)


@lru_cache(maxsize=256)
def requirement_for(module: str) -> str:
    """Returns the package that has a module here, like `scikit-learn==1.5.0`; empty if none is known."""
    from importlib import metadata

    top = module.partition(".")[0]
    names = metadata.packages_distributions().get(top, [])
    path = module.replace(".", "/")
    if len(set(names)) > 1:  # a namespace
        names = [name for name in names if any(str(file).startswith(path) for file in metadata.files(name) or ())]
    return f"{names[0]}=={metadata.version(names[0]).partition('+')[0]}" if names else _PACKAGES.get(top, "")


@lru_cache(maxsize=256)
def metadata_of(name: str) -> dict[str, bytes]:
    """Returns by path the metadata files of an editable package, so that `importlib.metadata` finds it in a worker;
    empty for other packages.
    """
    from importlib import metadata

    try:
        found = metadata.distribution(name)
    except metadata.PackageNotFoundError:
        return {}
    if '"editable":true' not in (found.read_text("direct_url.json") or "").replace(" ", ""):
        return {}
    texts = {file: found.read_text(file) for file in ("METADATA", "entry_points.txt")}
    texts["direct_url.json"] = '{"dir_info": {"editable": true}, "url": ""}'
    directory = f"{found.name.replace('-', '_')}-{found.version}.dist-info"
    return {f"{directory}/{file}": text.encode() for file, text in texts.items() if text}
