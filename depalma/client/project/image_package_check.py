"""Makes sure that the packages for an image are those that the user means, although a host looks them up.

A host has its own index, and none of the user's settings. So the job gets a sample of each package that the user's
indexes have, and fails if the host's index lacks that very file. Settings that choose versions are refused.
"""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from depalma.client.project import indexes
from depalma.client.project.cache import WatchedFiles
from depalma.client.project.image_packages import is_exact, packages_of
from depalma.client.project.request import ProjectRequest, inherited_image, nearest_project, parse_toml, table_at
from depalma.client.project.uv_files import PLACES_OF_PACKAGES, machine_settings, merged, read_settings
from depalma.common.files.public_indexes import is_pypi, pypi_url
from depalma.errors import ConfigError
from depalma.model.software.images import is_address, package_name

if TYPE_CHECKING:
    from depalma.client.project.index_pages import IndexPages

#: The settings of uv that have no bearing on which version of an added package is installed, or how it is built.
_HARMLESS = PLACES_OF_PACKAGES - {"torch-backend"} | frozenset(
    """add-bounds attestations audit build-backend cache-dir cache-keys check-url compile-bytecode
    concurrent-builds concurrent-downloads concurrent-installs conflicts default-groups dependency-groups
    dev-dependencies environments http-proxy https-proxy link-mode managed no-cache no-proxy offline package
    pip preview preview-features publish-url python-downloads python-install-mirror python-preference
    required-environments required-version sources trusted-publishing workspace
    annotation-style break-system-packages custom-compile-command emit-find-links emit-index-url generate-hashes
    no-annotate no-header output-file python python-version strict system universal""".split()  # noqa: SIM905
)


def samples_of(request: ProjectRequest, script: Path | None = None) -> dict[str, str]:
    """Returns the `samples` of a request with an image. `script` is the file that has its inline metadata.

    Errors: ConfigError, which quotes no login.
    """
    packages, watched = packages_of(request), WatchedFiles()
    if not packages:
        return {}
    script = script.absolute() if script and request.script_metadata is not None else None
    directory = Path(request.root) if request.root else nearest_project(script.parent if script else Path(request.here))
    of_script = table_at(parse_toml(request.script_metadata or "", "the script's metadata"), "tool", "uv")
    settings = merged(of_script, read_settings(script.parent if script else directory, watched))
    _refuse_choices(packages, settings, script)

    named = indexes.of_uv(settings)
    if not all(map(is_address, packages)):
        named = named.before(indexes.of_project(directory, watched))
    of_pip = indexes.Indexes()
    if not inherited_image():  # In a task, the settings of the machine are those of the image, which hosts read.
        of_variables, of_files = indexes.of_uv_variables(), indexes.of_uv(machine_settings(watched))
        of_pip = indexes.added_by_pip(named, of_variables.before(of_files), watched)
        named = named._replace(extra=tuple(named.own))  # The project's main index comes before the machine's.
        named = of_variables.before(named).before(of_files).before(of_pip)
    if not (named.own or named.links):
        return {}
    wanted = [*(one for one in packages if not is_address(one)), *_needed_by_addresses(request, directory)]
    if not wanted:
        return {}
    try:
        from depalma.client.project.index_pages import IndexPages
    except ImportError as error:  # A task with another version of Python than its agent's gets fewer libraries.
        raise ConfigError(f"packages cannot be looked up on the project's indexes without {error.name}") from None
    pages = IndexPages(settings, named, watched, [request.script_metadata or ""])
    if (
        of_pip.extra
        and not any(map(is_pypi, of_pip.extra))
        and not pages.has_own(of_pip.extra, map(package_name, wanted), named.main or pypi_url())
    ):
        named = named._replace(extra=named.extra[: len(named.extra) - len(of_pip.extra)])  # As without an image.
    return dict(_samples(wanted, named, pages))


def _refuse_choices(packages: Collection[str], settings: dict[str, Any], script: Path | None) -> None:
    """Raises ConfigError if a project's or a script's settings would choose the source or version of a package."""
    addressed = {package_name(one) for one in packages if is_address(one)}
    with_source = set(map(package_name, table_at(settings, "sources"))) & set(map(package_name, packages)) - addressed
    if with_source:
        raise ConfigError(
            f"packages for an image are chosen without [tool.uv.sources], so the job would get another "
            f"{min(with_source)} than you do; name its address, as in '{min(with_source)} @ URL'"
        )
    loose = set(map(package_name, packages)).difference(map(package_name, filter(is_exact, packages)))
    unused = [f"uv's setting {key}" for key in sorted({*settings, *table_at(settings, "pip")} - _HARMLESS)]
    unused += [f"{script.name}.lock"] if script and os.path.isfile(f"{script}.lock") else []
    if loose and unused:
        raise ConfigError(
            f"packages for an image are chosen without {' or '.join(unused)}, so the job may get other ones than you "
            f"do; name exact versions or addresses, as in '{min(loose)}==VERSION' or '{min(loose)} @ URL'"
        )


def _needed_by_addresses(request: ProjectRequest, directory: Path) -> list[str]:
    """Returns the dependencies of the packages that are named by address, as far as this machine can resolve them."""
    addresses = list(filter(is_address, packages_of(request)))
    with suppress(ImportError):  # A task has no uv.
        if addresses:
            from depalma.client.project.resolving import dependencies_of

            return dependencies_of(addresses, request._replace(root=str(directory)))
    return []


def _samples(packages: list[str], named: indexes.Indexes, pages: IndexPages) -> Iterator[tuple[str, str]]:
    """Yields the name and hash of a file of each package, from the first of the user's own places that has one."""
    places = [*((url, True) for url in named.links), *((url, False) for url in named.own)]
    for package in packages:
        pin = re.search(r"===?\s*([\w.+!]+)", package.partition(";")[0])
        for url, is_flat in places:
            files = pages.files(url, package_name(package), is_flat=is_flat)
            pinned = [file for file in files if pin and pin[1] in (file.version, file.version.partition("+")[0])]
            # An index hides the later ones whatever versions it has. A page of links only adds to them.
            if fitting := pinned if pin and is_flat else pinned or files:
                yield fitting[-1].name, pages.sha256(fitting[-1])
                break
