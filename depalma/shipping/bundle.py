"""A bundle of user code as bytes: packed items, a path and its content in turn. Equal files give equal bytes."""

from __future__ import annotations

import os
from collections.abc import Mapping

from depalma import items
from depalma.model.data.module_origins import ORIGINS, Origins

#: A file of every bundle: the modules and packages in it, one name a line.
MODULES = ".modules"
#: Another: the files that were not sent, `PATH<tab>REASON` a line.
LEFT_OUT = ".left-out"
#: The directory with the user's files. A bundle without ORIGINS has them at its top.
FILES = ".files"
#: At the top, which is on `sys.path`, each module has this stand-in. It is for processes that inherit only that path.
STAND_IN = b"import depalma.shipping.bundle_imports as bundle\nbundle.replace_stand_in(__spec__, __name__)\n"


def pack(files: Mapping[str, bytes], origins: Mapping[str, tuple[str, str]]) -> bytes:
    """Returns the bundle of files, given by their relative paths with slashes. `origins` are `Origins.paths`."""
    import hashlib  # Workers only unpack.

    parts = [part for path in sorted(files) for part in (os.fsencode(path), files[path])]
    contents = hashlib.sha256(b"".join(hashlib.sha256(part).digest() for part in parts)).hexdigest()
    return items.pack([ORIGINS.encode(), Origins(contents, dict(origins)).encode(), *parts])


def unpack(bundle: bytes, directory: str) -> None:
    """Writes the files, read-only, into an empty directory. Errors: ValueError if it is no bundle, OSError."""
    for position in range(1, items.count(bundle), 2):
        path, content = os.fsdecode(items.read(bundle, position - 1)), items.read(bundle, position)
        if any(part in ("", ".", "..") for part in path.split("/")):
            raise ValueError(f"{path[:200]!r} is no path inside a bundle")
        os.makedirs(os.path.dirname(f"{directory}/{path}"), exist_ok=True)
        with open(f"{directory}/{path}", "xb") as file:
            file.write(content)
        os.chmod(file.name, 0o500 if content.startswith((b"#!", b"\x7fELF")) else 0o400)
