"""The program that packs what uv has changed in an image as a layer: `package_layer.py UPPER ARCHIVE`.

It runs in the user's sandbox, because the code of packages has had its hands on the files. Standard library only.
"""

from __future__ import annotations

import os
import sys
import tarfile

#: What the launcher has written, and temporary files.
_LEFT_OUT = (".depalma", "dev", "proc", "sys", "tmp", "etc/hosts", "etc/resolv.conf", "etc/passwd", "etc/group")


def _is_opaque(directory: str) -> bool:
    """Returns whether a directory of an overlay's upper one hides all that the image has at its path."""
    return "user.overlay.opaque" in os.listxattr(directory)


def pack(upper: str, target: str) -> None:
    """Writes the upper directory of an overlay as a tar archive, with OCI's whiteouts instead of the kernel's."""
    with tarfile.open(target, "w") as archive:

        def translated(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
            path = os.path.join(upper, member.name)
            if member.name in _LEFT_OUT:
                return None
            if member.ischr() or (member.isdir() and _is_opaque(path)):
                directory, name = os.path.split(member.name)
                archive.addfile(tarfile.TarInfo(os.path.join(directory, f".wh.{name}")))
            return None if member.ischr() else member

        for name in sorted(os.listdir(upper)):
            archive.add(os.path.join(upper, name), name, filter=translated)


if __name__ == "__main__":
    try:
        pack(*sys.argv[1:])
    except OSError as error:
        sys.exit(f"the added packages cannot be stored: {error.strerror}")
