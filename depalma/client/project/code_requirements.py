"""Locks the requirements of the code log as those of a project, and stores what the hosts need to install them."""

from __future__ import annotations

import os
import tempfile
from collections import Counter
from collections.abc import Callable, Mapping
from pathlib import Path

import msgspec
from msgspec.structs import replace

from depalma.client.api_call import ApiCall
from depalma.client.functions import python_version
from depalma.client.project.cache import CacheEntry
from depalma.client.project.fetching import Fetcher
from depalma.client.project.request import ProjectError, ProjectRequest
from depalma.client.project.resolving import resolve
from depalma.client.project.sending import ask_hosts, upload_packages
from depalma.client.routes.hosts import hosts
from depalma.client.transfers import blobs
from depalma.model.software.code_tree import CodeLock
from depalma.model.software.requirements import BadRequirements


def store_lock(files: Mapping[str, bytes], tell: Callable[[str], None]) -> ApiCall[CodeLock]:
    """Resolves requirements files, which are given by digest, into one lock for the Python that most hosts have.

    Errors: BadRequirements, Rejected, NoLeader.
    """
    pythons = Counter(host["python"] for host in (yield from hosts()) if host["python"])
    python = pythons.most_common(1)[0][0] if pythons else python_version()
    with tempfile.TemporaryDirectory(prefix="depalma-") as temporary:
        entry, together = CacheEntry(Path(temporary)), Path(temporary, "requirements.txt")
        for digest, data in files.items():
            together.with_name(f"{digest}.txt").write_bytes(data)
        together.write_text("".join(f"-r {digest}.txt\n" for digest in files))
        request = ProjectRequest(here=os.getcwd(), packages_from=str(together), python=python)
        try:
            tell("resolving the requirements of the code log")
            resolution = resolve(request, entry, platforms=())  # Only conda needs to know them.
            if resolution.own_packages:  # Those of a project travel in its snapshot.
                raise ProjectError(f"{resolution.own_packages[0].name} is a directory of this machine; add it as code")
            fetcher = Fetcher(request, resolution, entry, tell)
            # All hosts install at once, so none gets the files from another. They use their agents' Pythons.
            needs = yield from ask_hosts(replace(fetcher.question(), python="", of_each_host=True))
            paths = fetcher.fetch(needs).files | resolution.local_files
        except ProjectError as error:
            raise BadRequirements(f"the requirements of the code log cannot be locked: {error}") from None
        wheels = yield from upload_packages(paths, entry.downloads)
    environment = yield from blobs.upload(msgspec.json.encode(resolution.environment), for_masters=True)
    return CodeLock(tuple(sorted(files)), python, environment.digest, wheels.digest if wheels else "")
