"""Wheels with dependencies and hashes, for tests of what added packages do to those of an image."""

from __future__ import annotations

import base64
import hashlib
import io
import zipfile
from collections.abc import Mapping


def wheel(name: str, version: str, *requires: str, module: str = "", data: Mapping[str, str] | None = None) -> bytes:
    """Returns a wheel with one module, which has `VERSION`. `data` has texts by paths such as `scripts/tool`."""
    about = f"{name}-{version}.dist-info"
    dependencies = "".join(f"Requires-Dist: {each}\n" for each in requires)
    files = {
        f"{module or name}.py": f"VERSION = {version!r}\n",
        f"{about}/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n{dependencies}",
        f"{about}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
        **{f"{name}-{version}.data/{path}": text for path, text in (data or {}).items()},
    }
    packed, record = io.BytesIO(), f"{about}/RECORD,,\n"
    with zipfile.ZipFile(packed, "w") as archive:
        for path, text in files.items():
            archive.writestr(path, text)
            digest = base64.urlsafe_b64encode(hashlib.sha256(text.encode()).digest()).decode().rstrip("=")
            record += f"{path},sha256={digest},{len(text)}\n"
        archive.writestr(f"{about}/RECORD", record)
    return packed.getvalue()
