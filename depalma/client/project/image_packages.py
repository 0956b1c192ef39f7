"""The packages that a job adds to its image. A task's own Python imports this, so it needs no registry client."""

from __future__ import annotations

import os

from msgspec.structs import replace

from depalma.client.project.request import ProjectRequest, parse_toml
from depalma.common.images.errors import ImageError
from depalma.model.software.images import Image, is_address, packages_without


def packages_of(request: ProjectRequest) -> tuple[str, ...]:
    """Returns the requirements that are to be installed on top of the image. Errors: ConfigError."""
    of_script = parse_toml(request.script_metadata or "", "the script's metadata").get("dependencies", [])
    if not isinstance(of_script, list):
        raise ImageError("the script's dependencies must be a list of packages")
    packages = (*map(str, of_script), *request.packages)
    for package in packages:
        if os.path.isabs(package):
            raise ImageError(f"{package} is on this machine, but an image gets only packages that hosts can download")
        if "@" in package.partition("://")[2].partition("/")[0]:
            raise ImageError("the address of a package for an image must not contain a login, as the job would show it")
    return packages


def with_more_packages(image: Image, request: ProjectRequest, samples: dict[str, str] | None = None) -> Image:
    """Returns another job's image with the requested Python and packages, and the samples of these.

    An exact version or an address replaces the image's requirement for that package. Any other holds besides it, so
    that a script's `numpy>=1` does not undo a pin. Errors: ConfigError.
    """
    added = packages_of(request)
    kept = packages_without(image, [one for one in added if is_exact(one) and one not in image.packages])
    packages = tuple(dict.fromkeys((*kept, *added)))
    return replace(image, packages=packages, interpreter=request.interpreter, samples=image.samples | (samples or {}))


def with_new_packages(image: Image, request: ProjectRequest, samples: dict[str, str] | None = None) -> Image:
    """Returns the image of a job that is copied. Each given or new requirement replaces its own for that package.

    Only a script's range leaves an exact version alone, which the user may have chosen for it. Errors: ConfigError.
    """
    new = [one for one in packages_of(request) if one in request.packages or one not in image.packages]
    pins = filter(is_exact, packages_without(image, request.packages))
    kept = {*packages_without(image, new), *pins}
    return with_more_packages(
        replace(image, packages=tuple(one for one in image.packages if one in kept)), request, samples
    )


def is_exact(requirement: str) -> bool:
    """Returns whether a requirement names one version, or an address."""
    return is_address(requirement) or "==" in requirement.partition(";")[0]
