"""Pins the `hf://` data of a job, and uploads the revisions that the cluster lacks. These calls block on the hub.

`huggingface_hub` runs in an environment that uv keeps for it, so that Depalma does not depend on the library.
"""

from __future__ import annotations

import functools
import hashlib
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from depalma.client.api_call import ApiCall
from depalma.client.output.progress_bar import TransferBar
from depalma.client.project import indexes
from depalma.client.project.cache import WatchedFiles
from depalma.client.project.trust import trust_of, variables_for_uv
from depalma.client.project.uv_files import machine_settings
from depalma.client.routes import blobs, data_sets
from depalma.client.transfers.trees import upload_packed
from depalma.common.files import hub_listing, walker
from depalma.common.files.hub_listing import ListedFile
from depalma.common.files.package_files import uv_program
from depalma.common.files.tree_packing import TreePacker
from depalma.errors import ArchiveError, ConfigError, Rejected
from depalma.model.attempts.ports import ALL_USERS
from depalma.model.data.digests import is_digest
from depalma.model.data.hub import JOB_REPOSITORIES, HubPin, Repository, readings_of, repository_of
from depalma.model.jobs import DataVersion, Payload
from depalma.model.text.amounts import counted, size_text

Tell = Callable[[str], None]

#: A program reuses the hub's answer for this long, so that a loop of submissions stays below the hub's rate limit.
_PINNED_FOR_S = 60.0
_recent: dict[Repository, tuple[Revision, float]] = {}  #: each with the time of the answer

_REQUIREMENT = "huggingface_hub>=1,<3"
_PROGRAM = Path(__file__).with_name("program.py")
_SHOWN_NAMES = 8


def pinned(data: Sequence[DataVersion], tell: Tell, *, quiet: bool = False) -> ApiCall[tuple[DataVersion, ...]]:
    """Resolves each `hf://` address among a job's data to a commit, and uploads the files that the cluster lacks.

    Returns the data with those commits and files. A job that is submitted from a task reuses those of the task's job.
    Call it before uploading the job's other files: it may take hours, and the cluster soon frees what no job names.
    `tell` takes lines for the user, and `quiet` turns progress bars off. Errors: ConfigError, Rejected.
    """
    of_outer_job = msgspec.json.decode(os.environ.get(JOB_REPOSITORIES, "[]"), type=list[DataVersion])
    known = {each.name: each for each in of_outer_job}
    revisions = {}
    described = functools.cache(_revision_of)  # All parts of a branch get one commit, however long the hub takes.
    for wanted in data:
        if wanted.needs_pin and wanted.name not in known:
            with _errors_about(wanted.name):
                revisions[wanted.name] = _look_up(wanted.name, described)
    # Private revisions come last, because no data set keeps them from being freed while the others travel.
    for address, revision in sorted(revisions.items(), key=lambda item: item[1].private):
        with _errors_about(address):
            tree = yield from _stored(address, revision, tell, quiet)
        known[address] = DataVersion(address, tree=tree, hub=revision.pin)
    return tuple(replace(known[each.name], path=each.path) if each.needs_pin else each for each in data)


def _look_up(address: str, described: Callable[[Repository], Revision]) -> Revision:
    """Returns the revision that an `hf://` address means. Errors: ConfigError, ValueError.

    An address may be split into revision and pattern in several ways. The first way that selects any files counts.
    """
    unknown, unmatched = [], []
    for repository, pattern in readings_of(address):
        try:
            whole = described(repository)
        except NotOnHub as error:
            unknown.append(error)
            continue
        try:
            return part_of(whole, repository.revision, pattern) if pattern else whole
        except NotOnHub as error:
            unmatched.append(error)
    raise (unmatched or unknown)[0]


@contextmanager
def _errors_about(address: str) -> Iterator[None]:
    """Puts the address before the message of an error, and raises that as ConfigError."""
    try:
        yield
    except (ConfigError, ArchiveError, OSError, ValueError) as error:
        raise ConfigError(f"{address}: {error}") from error


def _stored(address: str, revision: Revision, tell: Tell, quiet: bool) -> ApiCall[Payload]:
    """Returns the revision's tree of files in the cluster, and uploads it first if the cluster has none.

    A public revision is shared with other users as a data set. The user's own earlier upload is preferred to a shared
    one, as nobody else can have tampered with it.
    """
    repository, pin = repository_of(address, revision.pattern), revision.pin
    shared_name = repository.data_set_name(pin)
    shared = None if pin.private else (yield from _shared_tree(shared_name))
    tree = (yield from _own_tree(pin)) or shared
    if tree is None:
        amount = f"{counted(len(revision.files), 'file')}, {size_text(revision.size_bytes)}"
        tell(f"fetching {address} ({amount}) for the cluster, by way of this machine")
        tree = yield from _upload(repository, revision, quiet)
    if shared is None and not pin.private:
        yield from _share(shared_name, tree, revision)
    return tree


def _revision_of(repository: Repository) -> Revision:
    """Returns the hub's description of a revision, from a cache whose entries last `_PINNED_FOR_S`."""
    revision, answered_at = _recent.get(repository, (None, 0.0))
    if revision is None or not 0 <= time.time() - answered_at < _PINNED_FOR_S:
        revision = describe(repository)
        _recent[repository] = revision, time.time()
    return revision


def _shared_tree(name: str) -> ApiCall[Payload | None]:
    """Returns the files of a data set, unless the user may not read them or the cluster has lost them."""
    try:
        data_set = yield from data_sets.data_set(name)
    except Rejected as error:
        if error.code not in ("unknown_data", "not_authorised"):
            raise
        return None
    return (yield from _if_stored(data_set["tree"].get("digest", "")))


def _share(name: str, tree: Payload, revision: Revision) -> ApiCall[None]:
    """Publishes the uploaded tree of a public revision as a data set, so that other users need not upload it."""
    body = {"name": name, "tree": tree, "files": len(revision.files), "size_bytes": revision.size_bytes}
    try:
        yield from data_sets.add_stored(body)
        yield from data_sets.set_readers(name, [ALL_USERS])
    except Rejected as error:
        if error.code not in ("name_taken", "not_authorised"):  # Either means that another user was faster.
            raise


def _own_tree(pin: HubPin) -> ApiCall[Payload | None]:
    """Returns the files that this machine has uploaded earlier, if the cluster still has them."""
    try:
        digest = _note_of_upload(pin).read_text(errors="replace")
    except OSError:
        return None
    return (yield from _if_stored(digest)) if is_digest(digest) else None


def _note_of_upload(pin: HubPin) -> Path:
    """Returns the path of the local file that holds the digest under which this machine has uploaded a revision."""
    return Path(os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache"), "depalma", "hub", pin.listing)


def _if_stored(digest: str) -> ApiCall[Payload | None]:
    """Returns the payload of a digest if the cluster still has that blob."""
    answer = yield from blobs.missing([digest])
    return None if answer["missing"] else Payload(digest=digest)


def _upload(repository: Repository, revision: Revision, quiet: bool) -> ApiCall[Payload]:
    """Downloads a revision from the hub, checks its files against the hub's hashes, and uploads them as a tree."""
    shows_progress = not quiet and sys.stderr is not None and sys.stderr.isatty()
    names = [file.name for file in revision.files] if revision.left_out else []
    snapshot = download(repository, revision.commit, names, shows_progress=shows_progress)
    packer = TreePacker(snapshot, "packages")  # Without modes and times, every user's upload is the same blob.
    with TransferBar("reading", shows_progress) as bar:
        for file in revision.files:
            path = os.path.realpath(snapshot / file.name)
            if not file.matches(path):
                raise ConfigError(f"{file.name} in your cache differs from the hub's; delete {path} and try again")
            packer.add(walker.look_at(f"{hub_listing.FILES}/{file.name}", path), bar)
    with tempfile.NamedTemporaryFile() as listing, TransferBar(f"sending {repository.id}", shows_progress) as bar:
        Path(listing.name).write_bytes(revision.listing)
        packer.add(walker.look_at(hub_listing.LISTING, listing.name))
        tree, _ = yield from upload_packed(packer, "", bar)
    note = _note_of_upload(revision.pin)
    with suppress(OSError):  # The note only saves time.
        note.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        note.write_text(tree.digest)
    return tree


class NotOnHub(ConfigError):
    """The repository exists, but has no such revision or no such files."""


class Revision(Struct, frozen=True):
    """A commit of a repository as the hub describes it, or a part of that."""

    commit: str
    private: bool
    files: list[ListedFile]
    pattern: str = ""  #: what has selected `files`
    left_out: list[ListedFile] = []

    @property
    def size_bytes(self) -> int:
        """The total size of the selected files."""
        return sum(file.size_bytes for file in self.files)

    @property
    def listing(self) -> bytes:
        """The contents of `listing.json`, which names the selected files and those left out."""
        return hub_listing.encode(self.files, self.left_out)

    @property
    def pin(self) -> HubPin:
        """The record by which a job's spec identifies this revision: its commit, and a hash of its list of files."""
        return HubPin(self.commit, hashlib.sha256(self.listing).hexdigest(), self.private, self.pattern)


def part_of(whole: Revision, name: str, pattern: str) -> Revision:
    """Returns the files that a pattern selects in the revision of this name. Errors: NotOnHub if there are none."""
    files: list[ListedFile] = []
    left_out: list[ListedFile] = []
    for file in whole.files:
        (files if file.is_selected_by(pattern) else left_out).append(file)
    if files:
        return Revision(whole.commit, whole.private, files, pattern, left_out)
    if any(file.is_selected_by(f"**/{pattern}") for file in whole.files):
        hint = f"'**/{pattern}' also looks in directories"
    elif any(file.is_selected_by(f"{pattern}=*") for file in whole.files):
        hint = "'=' begins the path of the directory in the task, so write '?' for it in a pattern"
    else:
        top = sorted({"".join(file.name.partition("/")[:2]) for file in whole.files})
        shown = ", ".join(name if name.isprintable() else repr(name) for name in top[:_SHOWN_NAMES])
        more = f" and {len(top) - _SHOWN_NAMES} more" if len(top) > _SHOWN_NAMES else ""
        hint = f"its top directory has {shown or 'nothing'}{more}"
    raise NotOnHub(f"no file of the revision {name} matches {pattern!r}; {hint}")


def describe(repository: Repository) -> Revision:
    """Asks the hub for the commit that a revision stands for now. Errors: ConfigError."""
    return msgspec.convert(_run("describe", repository, shows_progress=False), Revision)


def download(repository: Repository, commit: str, names: Sequence[str] = (), *, shows_progress: bool) -> Path:
    """Returns the directory of a commit in the user's own cache of the hub, with these files or else with all.

    Errors: ConfigError.
    """
    answer = _run("download", repository._replace(revision=commit), names, shows_progress=shows_progress)
    return Path(answer["directory"])


def _index_variables(directory: Path) -> dict[str, str]:
    """Returns the variables that give uv pip's settings of trust, and its index unless the user has set up another one
    for uv. They may name a new file in `directory`.
    """
    watched = WatchedFiles()
    of_uv = indexes.of_uv_variables().before(indexes.of_uv(machine_settings(watched)))
    index = "" if of_uv.replaces_pypi else indexes.pip_setting("index-url", watched)
    variables = variables_for_uv(trust_of({}, indexes.Indexes(), watched), directory)
    return variables | ({"UV_DEFAULT_INDEX": index} if index else {})


def _run(action: str, repository: Repository, names: Sequence[str] = (), *, shows_progress: bool) -> dict[str, Any]:
    """Runs an action of program.py under uv, and returns its JSON answer. Errors: ConfigError."""
    in_environment = [uv_program(), "tool", "run", "--quiet", "--python", sys.executable, "--from", _REQUIREMENT]
    with tempfile.TemporaryDirectory() as temporary:
        for_uv = _index_variables(Path(temporary))
        own = msgspec.json.encode({name: os.environ.get(name) for name in for_uv}).decode()
        done = subprocess.run(
            [*in_environment, "python", "-I", str(_PROGRAM), action, *repository],
            env={"HF_HUB_DISABLE_TELEMETRY": "1", **os.environ, **for_uv, "DEPALMA_OWN_VARIABLES": own},
            input=msgspec.json.encode(names),
            stdout=subprocess.PIPE,
            stderr=None if shows_progress else subprocess.PIPE,
            check=False,
        )
    if done.returncode:
        said = (done.stderr or b"").decode(errors="replace").strip()[-1000:]
        raise ConfigError(f"uv cannot install or run huggingface_hub: {said or f'exit code {done.returncode}'}")
    answer: dict[str, Any] = msgspec.json.decode(done.stdout)
    if "error" in answer:
        raise (NotOnHub if answer.get("is_unknown_revision") else ConfigError)(answer["error"])
    return answer
