"""Where sent modules come from, and which place in a project that is (docs/adr/0083). [pure]

Standard library only: workers import this.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import NamedTuple

#: The first file of a bundle of user code, unless 0.7 or older has made it. It has the JSON of `Origins`.
ORIGINS = ".origins"


class Origins(NamedTuple):
    """What a bundle says about itself."""

    contents: str  #: a hash of its other files, which does not depend on where the caller has them
    #: By the path of a module or a whole package in the bundle: the caller's path, and that with the links above it
    #: resolved.
    paths: dict[str, tuple[str, str]]

    def encode(self) -> bytes:
        """Returns the content of the file ORIGINS."""
        return json.dumps(self, sort_keys=True).encode()

    @classmethod
    def decode(cls, data: bytes) -> Origins:
        """Reads the file ORIGINS. Errors: ValueError."""
        try:
            contents, paths = json.loads(data)
            return cls(str(contents), {name: (str(path), str(real)) for name, (path, real) in paths.items()})
        except (TypeError, AttributeError, RecursionError) as error:
            raise ValueError(f"the origins of a bundle are damaged: {error}") from error

    def in_project(self, directories: Mapping[str, str]) -> dict[str, str]:
        """Returns the places in a snapshot of those modules that lie in a project. `directories` are its `origins`."""
        found = {}
        for directory in sorted(directories, key=len):  # The innermost decides.
            top, place = f"{directory.rstrip('/')}/", directories[directory]
            for name, (_, real) in self.paths.items():
                if f"{real}/".startswith(top):
                    found[name] = f"{place}/{real[len(top) :]}".strip("/")
        return found
