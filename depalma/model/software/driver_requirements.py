"""What a container image requires of NVIDIA's driver, and whether a driver meets that. [pure]

The variables are those of NVIDIA's container toolkit, and the expressions those of libnvidia-container's `dsl.c`.
docs/images.md has the rules for users.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import lru_cache
from typing import TYPE_CHECKING, NamedTuple

from msgspec import Struct

from depalma.model.text.characters import ascii_int, ascii_lower

if TYPE_CHECKING:
    from depalma.model.software.images import Image, PlatformImage

_PREFIX = "NVIDIA_REQUIRE_"
_REQUIRE_CUDA = "NVIDIA_REQUIRE_CUDA"
#: These variables list mounts, and hold no expression.
_JETPACK_PREFIX = "NVIDIA_REQUIRE_JETPACK"
_DISABLE = "NVIDIA_DISABLE_REQUIRE"
_TRUE_IN_GO = ("1", "t", "T", "true", "True", "TRUE")
#: NGC's images have this variable. They all state `cuda>=9.0`, and leave the real check to their entry point.
_NGC_MARK = "_CUDA_COMPAT_PATH"
#: The cards that NVIDIA's forward compatibility libraries may support.
_FORWARD_COMPATIBLE = "brand!=geforce,brand!=geforcertx,brand!=titan,brand!=titanrtx,brand!=nvs"
#: From this CUDA on, a program runs with every driver of the same major version.
_MINOR_COMPATIBLE_SINCE = 11

_CONDITION = re.compile(r"([^<>=!]+)([<>=!]+)([^<>=!].*)", re.DOTALL)
_VERSION = re.compile(r"[0-9]{1,19}(?:\.+[0-9]{1,19})*\.*")
_MAJOR_AND_MINOR = re.compile(r"[1-9][0-9]?(?:\.[0-9]{1,2})?(?![0-9])")
_LEAST_CUDA = re.compile(r" *cuda>=([1-9][0-9]?(?:\.[0-9]{1,2})?)(?![^ ,])")
#: For each operator, the signs of "actual minus wanted" that satisfy it. NVIDIA's parser reads `!` as `!=`.
_SIGNS = {"=": (0,), "!=": (-1, 1), "!": (-1, 1), "<": (-1,), "<=": (-1, 0), ">": (1,), ">=": (0, 1)}


class DriverFacts(Struct, frozen=True, array_like=True, gc=False):
    """What NVIDIA's driver reports about itself and one card. An empty fact is unknown, and meets every condition."""

    machine: str  #: the host's kind of processor, which selects the platform of an image
    version: str  #: such as `550.54.15`
    cuda: str  #: the newest CUDA that the driver supports, such as `12.4`
    brand: str = ""  #: such as `geforce`
    arch: str = ""  #: the card's compute capability, such as `8.6`

    @property
    def texts(self) -> tuple[str, ...]:
        """All of the driver's facts as a tuple, so that validation can check each text."""
        return self.machine, self.version, self.cuda, self.brand, self.arch

    def described(self) -> str:
        """Returns a phrase such as `NVIDIA driver 550.54.15 (CUDA 12.4)`."""
        return f"NVIDIA driver {self.version}" + (f" (CUDA {self.cuda})" if self.cuda else "")


class DriverRequirement(NamedTuple):
    """What one platform of an image requires."""

    machine: str
    expressions: tuple[str, ...]  #: All must hold. They are values of variables, so no message may quote them.
    public_cuda: str  #: the oldest CUDA that will do, if everybody may know it

    def rejects(self, driver: DriverFacts) -> bool:
        """Returns whether a driver fails one of the expressions, on a host of the machine type that they are for."""
        return driver.machine == self.machine and not all(evaluate(each, driver) for each in self.expressions)

    def described(self, rejected: DriverFacts) -> str:
        """Returns what the job needs instead of the `rejected` driver, without quoting its variables' values."""
        if any(evaluate(each, rejected) is None for each in self.expressions):
            return f"{_DISABLE}=1 because a variable {_PREFIX}* is malformed"
        if _is_older(rejected.cuda, self.public_cuda):
            return f"a driver for CUDA {self.public_cuda} or newer to run its image"
        return f"a driver and a card that meet its image's {_PREFIX}* and CUDA_VERSION"


def driver_requirements(image: Image, job_variables: Mapping[str, str]) -> tuple[DriverRequirement, ...]:
    """Returns the requirements of those platforms of a job's image that have any."""
    checked = [each for each in image.platforms if not _is_disabled(each, job_variables)]
    requirements = [_requirement(each, job_variables) for each in checked]
    return tuple(each for each in requirements if each.expressions)


def compatibility_warning(image: Image, job_variables: Mapping[str, str], driver: DriverFacts) -> str:
    """Returns a warning if a driver is older than the image's CUDA, although the job may run with it."""
    platform = image.for_machine(driver.machine)
    if platform is None or _is_disabled(platform, job_variables):
        return ""
    cuda = _cuda_of(platform.env)
    if not _is_older(driver.cuda, cuda):
        return ""
    at_risk = "CUDA" if _is_older(driver.cuda, _oldest_compatible(cuda)) else "code that is compiled from PTX"
    return (
        f"the host's {driver.described()} is older than the image's CUDA, so {at_risk} may fail "
        "unless the image has compatibility libraries for this card"
    )


@lru_cache(maxsize=256)
def evaluate(expression: str, driver: DriverFacts) -> bool | None:
    """Returns whether an expression holds, or None if the evaluation reaches a malformed condition.

    Spaces separate alternatives, and commas the conditions of one: `cuda>=12.4 brand=tesla,driver>=470,driver<471`.
    """
    result: bool | None = True
    for alternative in filter(None, expression.split(" ")):
        for condition in filter(None, alternative.split(",")):
            result = _evaluate_condition(condition, driver)
            if not result:
                break
        if result is not False:
            break
    return result


def _evaluate_condition(condition: str, driver: DriverFacts) -> bool | None:
    """Returns whether one condition, such as `cuda>=12.4`, holds; None if it is malformed.

    A fact that the driver has not reported meets every condition.
    """
    match = _CONDITION.fullmatch(condition)
    if match is None or match[2] not in _SIGNS:
        return None
    name, operator, wanted = ascii_lower(match[1]), match[2], match[3]
    if name == "brand" and operator in ("=", "!=", "!"):
        return not driver.brand or (driver.brand == ascii_lower(wanted)) == (operator == "=")
    actual = {"cuda": driver.cuda, "driver": driver.version, "arch": driver.arch}.get(name)
    if actual is None or not _VERSION.fullmatch(wanted):
        return None
    if not _VERSION.fullmatch(actual):
        return True
    return _is_older(wanted, actual) - _is_older(actual, wanted) in _SIGNS[operator]


def _is_disabled(platform: PlatformImage, job_variables: Mapping[str, str]) -> bool:
    """Returns whether NVIDIA_DISABLE_REQUIRE turns the check off. The job's value overrides the image's."""
    return job_variables.get(_DISABLE, platform.env.get(_DISABLE)) in _TRUE_IN_GO


def _requirement(platform: PlatformImage, job_variables: Mapping[str, str]) -> DriverRequirement:
    """Collects the NVIDIA_REQUIRE_* expressions of one platform of an image, which the job's variables override."""
    variables = {**platform.env, **job_variables}
    names = [name for name in sorted(variables) if name.startswith(_PREFIX) and not name.startswith(_JETPACK_PREFIX)]
    expressions = [variables[name] for name in names if name != _REQUIRE_CUDA]
    public_cuda = ""
    if _REQUIRE_CUDA in job_variables:  # It is taken literally, so that a user can insist on a minor version.
        expressions.append(job_variables[_REQUIRE_CUDA])
    else:
        expressions += _cuda_expressions(platform.env)
        # Layers that the client has uploaded are private, so messages must not name the CUDA of such an image.
        if not any(layer.blob for layer in platform.layers):
            public_cuda = _oldest_compatible(_cuda_of(platform.env))
    return DriverRequirement(platform.machine, tuple(filter(None, expressions)), public_cuda)


def _cuda_expressions(image_variables: Mapping[str, str]) -> list[str]:
    """Returns the expressions that a driver must meet to run an image's CUDA, such as `cuda>=12`.

    The image's minimum is lowered to its major version where minor versions are compatible. An image from NVIDIA's NGC
    catalogue also accepts an older driver, on cards that may have forward compatibility.
    """
    stated = image_variables.get(_REQUIRE_CUDA, "")
    if least := _LEAST_CUDA.match(stated):
        stated = f"cuda>={_oldest_compatible(least[1])}{stated[least.end() :]}"
    oldest = _oldest_compatible(_cuda_of(image_variables))
    if oldest and _NGC_MARK in image_variables:
        return [stated, f"cuda>={oldest} {_FORWARD_COMPATIBLE}"]
    return [f"cuda>={oldest}" if oldest and not stated else stated]


def _cuda_of(image_variables: Mapping[str, str]) -> str:
    """Returns the CUDA for which an image was built, such as `12.8`; empty if the image does not say."""
    stated = image_variables.get(_REQUIRE_CUDA, "")
    toolkit = _MAJOR_AND_MINOR.match(image_variables.get("CUDA_VERSION", ""))
    if toolkit and (not stated or _NGC_MARK in image_variables):
        return toolkit[0]
    least = _LEAST_CUDA.match(stated)
    return least[1] if least else ""


def _oldest_compatible(cuda: str) -> str:
    """Returns the oldest CUDA whose driver runs programs that were built for this one."""
    major = cuda.partition(".")[0]
    return major if major and ascii_int(major) >= _MINOR_COMPATIBLE_SINCE else cuda


def _is_older(version: str, other: str) -> bool:
    """Returns whether `version` is lower than `other`; False unless both texts are dotted version numbers."""
    return bool(_VERSION.fullmatch(version) and _VERSION.fullmatch(other)) and _numbers(version) < _numbers(other)


def _numbers(version: str) -> list[int]:
    """Returns the components of a version without trailing zeros, so that 12 equals 12.0."""
    numbers = [ascii_int(part) for part in version.split(".") if part]
    while numbers and not numbers[-1]:
        numbers.pop()
    return numbers
