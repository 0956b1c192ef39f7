"""The container image of a job, as clients pin it and hosts install it (ADR 0057). [pure]"""

from __future__ import annotations

import re
from collections.abc import Iterable

import msgspec
from msgspec import Struct

from depalma.model.text.amounts import size_text
from depalma.model.text.characters import is_printable

#: The limit for a layer, both as an archive and unpacked.
MAX_LAYER_BYTES = 64 << 30
#: The limit for the JSON of an `Image`, which is part of its job and has to fit into one environment variable.
MAX_DESCRIPTION_BYTES = 96 << 10
DIGEST = r"sha256:[0-9a-f]{64}"
#: Of a task whose job has a `host_cwd`: its path, by which the jobs that the task submits can get that directory too.
HOST_CWD = "DEPALMA_HOST_CWD"
#: That variable has this ending if the directory is required.
REQUIRED_CWD = "/."
#: The files of Apptainer and Enroot, which are recognised only to say that they cannot be used.
FOREIGN_IMAGE_ENDINGS = (".sif", ".sqsh")
#: The Python of an image, unless the user names another one.
IMAGE_PYTHON = "python3"
#: As the only word of a command, this stands for the image's own command.
IMAGE_COMMAND = "image-command"
#: As `Image.python`: every version on which workers run will do.
ANY_PYTHON = "any"
_OLDEST_PYTHON = 3, 11


class Layer(Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """A tar archive with changes to the layers below it."""

    digest: str  #: of the archive, such as `sha256:…`
    size_bytes: int
    blob: str = ""  #: its digest in the store, if the client has brought it; the layer is then private


class PlatformImage(Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """An image for one kind of processor."""

    machine: str  #: such as `x86_64`
    layers: tuple[Layer, ...] = ()  #: the lowest first
    env: dict[str, str] = {}
    entry_point: tuple[str, ...] = ()
    command: tuple[str, ...] = ()
    working_directory: str = ""
    user: str = ""  #: only chooses the home directory


class Image(Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """A submission needs only the reference of a public image: the leader then has a host pin it."""

    reference: str  #: as the user has written it; of an archive, the name of the file
    digest: str = ""
    platforms: tuple[PlatformImage, ...] = ()
    packages: tuple[str, ...] = ()  #: requirements that are installed on top of it
    interpreter: str = IMAGE_PYTHON  #: runs functions, and gets the packages
    python: str = ""  #: the version that the job's functions need, such as `3.12`; empty for commands
    skips_entry_point: bool = False
    #: The SHA-256 of files on the user's own indexes, by name. A host adds such a package only from an index that has
    #: the same file, and so never a stranger's package of that name.
    samples: dict[str, str] = {}

    def for_machine(self, machine: str) -> PlatformImage | None:
        """Returns the image for a kind of processor, if there is one."""
        return next((platform for platform in self.platforms if platform.machine == machine), None)

    @property
    def layers(self) -> list[Layer]:
        """The layers of all platforms together."""
        return [layer for platform in self.platforms for layer in platform.layers]

    @property
    def names(self) -> tuple[str, ...]:
        """The reference, interpreter, packages, samples and machines: the texts that have to be printable."""
        machines = (each.machine for each in self.platforms)
        return (self.reference, self.interpreter, *self.packages, *self.samples, *self.samples.values(), *machines)

    def summary(self) -> Image:
        """Returns the image as views show it: without its layers, commands and variables, which may hold secrets."""
        machines = tuple(PlatformImage(platform.machine) for platform in self.platforms)
        return Image(
            self.reference,
            self.digest,
            machines,
            self.packages,
            self.interpreter,
            skips_entry_point=self.skips_entry_point,
        )


class ImageQuestion(Struct, frozen=True, forbid_unknown_fields=True):
    """Asks whether a host can get an image without a login. Without a reference, it only asks for the machines."""

    reference: str = ""


class ImageAnswer(Struct, frozen=True):
    """The answer to an `ImageQuestion`."""

    machines: tuple[str, ...]  #: the kinds of processors in the cluster
    image: Image | None = None
    problem: str = ""  #: why no host can get the image
    is_throttled: bool = False  #: hosts reach the registry, but it limits their requests


def variables_left_to(image: Image) -> set[str]:
    """Returns the names of the variables that a Slurm job in an image does not take from its submitter's shell."""
    # An image has a PATH even if it names none, and seldom has the submitter's locale.
    return {"PATH", "LANG", "LANGUAGE", "LC_ALL"}.union(*(platform.env for platform in image.platforms))


def packages_without(image: Image, others: Iterable[str]) -> list[str]:
    """Returns those requirements on top of an image whose package none of the `others` names."""
    named = set(map(package_name, others))
    return [package for package in image.packages if package_name(package) not in named]


def package_name(requirement: str) -> str:
    """Returns the normalised name of a requirement's package, without its version, extras and markers."""
    return re.sub(r"[-_.]+", "-", re.split(r"[\s<>=!~\[;@]", requirement)[0]).lower()


def is_address(requirement: str) -> bool:
    """Returns whether a requirement names the URL of its package."""
    return any(sign in requirement.partition(";")[0] for sign in ("@", "://"))


def outside_prefix(directory: str) -> str:
    """Returns the directory in the image below which one of the host's directories of an `OutsideImage` is mounted.

    Each depth has its own prefix, so that no directory is mounted within another, whose links might lead anywhere.
    """
    return f"/.depalma/outside/{directory.count('/'):02}"


def fingerprint(*parts: object) -> str:
    """Returns a hash of values, which is the same on every machine."""
    import hashlib  # It loads OpenSSL, which most commands do not need.

    return hashlib.sha256(msgspec.msgpack.encode(parts, order="deterministic")).hexdigest()


def layer_name(layer: Layer, user: str) -> str:
    """Returns the name of a layer on hosts. No other user can name a private layer, even if they know its digest."""
    return fingerprint(layer.digest, user if layer.blob else None)


def packages_layer_name(image: Image, user: str) -> str:
    """Returns the name of the layer that holds the added packages. The number is that of the layer's form."""
    return fingerprint(image.platforms, image.packages, image.interpreter, user, 2, *sorted(image.samples.items()))


def python_problem(image: Image, found: str) -> str:
    """Returns why the job's functions cannot run on a version of Python such as `3.12.4`; empty if they can."""
    version = re.match(r"([0-9]{1,3})\.([0-9]{1,3})", found)
    if version is None or not image.python:
        return ""
    has = f"the image {image.reference} has Python {version[0]}"
    if (int(version[1]), int(version[2])) < _OLDEST_PYTHON:
        return f"{has}, but functions need {'.'.join(map(str, _OLDEST_PYTHON))} or newer; run a command instead"
    if image.python not in (ANY_PYTHON, version[0]):
        return f"{has}, but the function comes from Python {image.python}, whose code no other version can run"
    return ""


def image_problem(image: Image) -> str:
    """Returns why a job cannot have this image; empty if it can. An unpinned image, as in a dry run, is accepted."""
    if (image.digest or image.platforms) and not (re.fullmatch(DIGEST, image.digest) and image.platforms):
        return "a pinned image needs both its digest and its platforms"
    if len(msgspec.json.encode(image)) > MAX_DESCRIPTION_BYTES:
        return f"its variables and its list of layers take more than {size_text(MAX_DESCRIPTION_BYTES)}"
    for text in image.names:
        if not text or not is_printable(text):
            return f"{text[:80]!a} is empty or has control characters"
    for layer in image.layers:
        if not re.fullmatch(DIGEST, layer.digest):
            return f"{layer.digest[:80]!a} is not a SHA-256 digest"
        if not 0 <= layer.size_bytes <= MAX_LAYER_BYTES:
            return f"layer {layer.digest[:19]} has {layer.size_bytes} bytes; the limit is {size_text(MAX_LAYER_BYTES)}"
    for each in image.platforms:
        texts = (*each.env, *each.env.values(), *each.entry_point, *each.command, each.working_directory)
        if any("\0" in text for text in texts):
            return "its variables or its command contain a zero byte"
    return ""
