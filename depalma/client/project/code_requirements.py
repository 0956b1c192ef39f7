"""Locks the requirements of the code log as those of a project, and stores what the hosts need to install them."""

from __future__ import annotations

import os
import re
import tempfile
from collections import Counter
from collections.abc import Callable, Mapping
from pathlib import Path

import msgspec
from msgspec.structs import replace

from depalma.client.api_call import ApiCall
from depalma.client.functions import python_version
from depalma.client.project.cache import CacheEntry
from depalma.client.project.fetching import Fetcher, likely_platform
from depalma.client.project.request import ProjectError, ProjectRequest
from depalma.client.project.resolving import resolve
from depalma.client.project.sending import ask_hosts, upload_packages
from depalma.client.routes.hosts import hosts
from depalma.client.transfers import blobs
from depalma.model.software.code_tree import CodeLock
from depalma.model.software.environments import EnvironmentCheck, PlatformNeeds
from depalma.model.software.requirements import BadRequirements


def store_lock(files: Mapping[str, bytes], names: Mapping[str, str], tell: Callable[[str], None]) -> ApiCall[CodeLock]:
    """Resolves requirements files into one lock for the Python that most hosts have, and stores all its packages.

    `files` and the `names` of their code are by digest. Errors: BadRequirements, Rejected, NoLeader.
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
            # A host that is off today, or joins later, may have no index and needs these files all the same.
            urls, asked = fetcher.question().urls, (yield from ask_hosts(EnvironmentCheck()))
            platforms = [(each.machine, each.libc) for each in asked.platforms] or [likely_platform()]
            needs = tuple(PlatformNeeds(machine, libc, urls, needs_python=False) for machine, libc in platforms)
            paths = fetcher.fetch(replace(asked, platforms=needs)).files | resolution.local_files
        except ProjectError as error:
            raise BadRequirements(_refusal(str(error), names)) from None
        wheels = yield from upload_packages(paths, entry.downloads)
    environment = yield from blobs.upload(msgspec.json.encode(resolution.environment), for_masters=True)
    return CodeLock(tuple(sorted(files)), python, environment.digest, wheels.digest if wheels else "")


def _refusal(cause: str, names: Mapping[str, str]) -> str:
    """Says why there is no lock, with the names of the code in place of its temporary files."""
    cause = re.sub(r"[^\s`'\"]*([0-9a-f]{64})\.txt", lambda file: f"requirements of {names.get(file[1])}", cause)
    return f"the requirements of {' and '.join(sorted(names.values()))} cannot be locked: {cause}"
