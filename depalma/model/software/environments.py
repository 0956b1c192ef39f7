"""What masters, agents and clients tell each other about the environments of projects on hosts. [pure]"""

from __future__ import annotations

from typing import Literal, NamedTuple

from msgspec import Struct

from depalma.model.jobs import JobSpec
from depalma.model.software.images import Image, fingerprint

#: A host keeps at most so many environments, which bounds the replicated state.
MAX_ENVIRONMENTS = 200
_IMAGE_MARK = "image-"

#: Why an installation has failed. `lock`: it would fail on every host of that platform. `network`: it needs files that
#: this host cannot download. `host`: anything else that may be better on another host, such as a full disk.
FailureKind = Literal["lock", "network", "host"]


class Platform(NamedTuple):
    """What decides which compiled packages run on a host."""

    machine: str  #: such as `x86_64`
    libc: str  #: such as `glibc 2.36`, or `musl`

    @property
    def conda_name(self) -> str:
        """The platform's name in conda, such as `linux-64`."""
        return "linux-64" if self.machine == "x86_64" else f"linux-{self.machine}"


class EnvironmentCheck(Struct, frozen=True, forbid_unknown_fields=True):
    """A client's question before it submits: what can the hosts not get by themselves?"""

    urls: tuple[str, ...] = ()  #: of one package file for each server that the lock names
    python: str = ""  #: the version that the project needs, such as `3.12`
    environment: str = ""  #: the digest of the project's environment


class PlatformNeeds(Struct, frozen=True):
    """What a client has to bring for the hosts of one platform."""

    machine: str
    libc: str
    unreachable: tuple[str, ...]  #: those of the URLs that none of these hosts can download without credentials
    needs_python: bool  #: one of them lacks that Python, and they reach none of the servers
    is_installed: bool = False  #: one of them has the environment for this user, and can pass its files on


class ClusterNeeds(Struct, frozen=True):
    """The answer to an `EnvironmentCheck`."""

    platforms: tuple[PlatformNeeds, ...]


def environment_key(spec: JobSpec, *, authenticated: bool) -> str:
    """Returns the name under which hosts keep the environment of a job, `USER@DIGEST`; empty if it brings none.

    Jobs of the shared token have no user in it, whatever name they claim, so they never use that user's environments.
    """
    if spec.image is not None:
        return image_key(spec.image, spec.user if authenticated else "")
    if spec.project is None or spec.project.environment is None:
        return ""
    return project_key(spec.project.environment.digest, spec.user if authenticated else "")


def project_key(digest: str, user: str) -> str:
    """Returns the key of a project's environment with this digest."""
    return f"{user}@{digest}"


def image_key(image: Image, user: str) -> str:
    """Returns the key of an environment that is a container image. It covers all that its installation depends on."""
    parts = image.reference, image.platforms, image.packages, image.interpreter, image.python
    return f"{user}@{_IMAGE_MARK}{fingerprint(*parts, *sorted(image.samples.items()))}"


def is_image(key: str) -> bool:
    """Returns whether an environment's key is that of a container image."""
    return digest_of(key).startswith(_IMAGE_MARK)


def python_of(spec: JobSpec, *, authenticated: bool) -> str:
    """Returns which Python runs a job: the key of its environment, or an absolute path; empty for the agent's."""
    return environment_key(spec, authenticated=authenticated) or (spec.project.interpreter if spec.project else "")


def user_of(key: str) -> str:
    """Returns the user in an environment's key, whose sandbox holds the environment; empty for the shared token."""
    return key.rpartition("@")[0]


def digest_of(key: str) -> str:
    """Returns the part of an environment's key, `USER@DIGEST`, that identifies its contents."""
    return key.rpartition("@")[2]
