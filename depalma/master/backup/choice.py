"""Finds what to restore in a copy: a backup, a directory with backups of any masters, or a file of `snapshot save`.

A copy may hold backups of several masters, some of them damaged. It may even hold those of two clusters with one name,
because masters that start empty found a new cluster. And an older backup still has the tokens that were revoked later.

So the choice is the newest backup whose snapshot is sound, and each of its files may come from any master's directory,
since files are named by their digest. Access and secrets always come from the newest backups of the same cluster, even
if an older snapshot is restored.

"Newest" means the highest version of the state, and not the latest time. Clocks may be wrong, and a cluster that
started empty by mistake has the latest backups.
"""

from __future__ import annotations

import tarfile
from collections import ChainMap
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path

from depalma.errors import DepalmaError
from depalma.master.backup.access import Access
from depalma.master.backup.directory import DIRECTORY, ENDING, BackupDirectory, copy_name, read_manifest
from depalma.master.backup.errors import Damaged
from depalma.master.backup.manifest import Manifest
from depalma.master.backup.master_directories import load_whole
from depalma.master.backup.saved_file import open_saved
from depalma.master.backup.spans import Blob, Span

Tell = Callable[[str], None]


@dataclass(frozen=True)
class Choice:
    """What is restored. All of its files have been checked."""

    path: Path
    access: Access  #: from the newest backup of this cluster, even if an older one is restored
    manifest: Manifest
    files: dict[str, Span]  #: by digest; damaged ones are left out
    secrets: dict[str, Span] = field(default_factory=dict)  #: by name; the newest that are known
    above: int = 0  #: new jobs begin above this id, which is at least the highest of any backup in the copy
    alternative: str = ""  #: tells the user of an earlier or later cluster that the copy has too

    @property
    def snapshot(self) -> Span:
        return self.files[self.manifest.snapshot]

    @property
    def cluster_file(self) -> Span | None:
        """The cluster file of the master that saved the backup, if it is sound."""
        return self.files.get(self.manifest.cluster_file or "")

    @property
    def blobs(self) -> dict[str, Blob]:
        """The blobs whose files are sound."""
        files = self.files
        found = {digest: Blob(files[digest]) for digest in self.manifest.blobs if digest in files}
        for digest, blob in self.manifest.chunked_blobs.items():
            if blob.data in files and blob.manifest in files:
                found[digest] = Blob(files[blob.data], files[blob.manifest])
        return found


def backups_in(source: Path, warn: Tell) -> list[tuple[Path, Manifest]]:
    """Returns the backups in a directory and in its subdirectories, newest first.

    Unreadable ones get a warning. Errors: DepalmaError if there is none.
    """
    if found := _newest_first(_manifests_in(source, warn)):
        return found
    raise DepalmaError(f"{source} holds no backup; give settings.backup_dir, or the directory {DIRECTORY} of a master")


def _manifests_in(source: Path, warn: Tell) -> Iterator[tuple[Path, Manifest]]:
    for below in ("", "*/", f"*/{DIRECTORY}/"):
        for path in sorted(source.glob(f"{below}*{ENDING}")):
            try:
                yield path, read_manifest(path)
            except (Damaged, OSError) as error:
                warn(f"{error}; it is passed over")


def _newest_first(backups: Iterable[tuple[Path, Manifest]]) -> list[tuple[Path, Manifest]]:
    return sorted(backups, key=lambda each: each[1].order, reverse=True)


def choose(source: Path, cluster: str, warn: Tell, places: Iterable[Path] = ()) -> Choice:
    """Returns what `find` does, after loading its state, which proves that it can be restored. Errors: as `find`."""
    choice = find(source, cluster, warn, places)
    return replace(choice, above=max(choice.above, load_whole(choice.snapshot).machine.state.next_job - 1))


def find(source: Path, cluster: str, warn: Tell, places: Iterable[Path] = ()) -> Choice:
    """Returns the backup that `source` names, or the newest sound backup in it if it is a directory.

    `cluster` is the name of the wanted cluster, in case the directory has backups of several. A saved file is part of
    no copy, so the backups in `places` stand in for one. Errors: Damaged, DepalmaError, OSError.
    """
    inside: dict[str, Span] = {}
    if source.is_dir():
        found = _of_cluster(backups_in(source, warn), cluster, source)
        named = found[0][1]
    elif source.suffix == ENDING and not tarfile.is_tarfile(source):
        named, around = read_manifest(source), source.resolve().parent
        around = around.parent if around.name == copy_name(named.cluster, named.master) else around
        found = _of_cluster(backups_in(around, warn), named.cluster, source)
    else:
        named, inside = open_saved(source)
        others = (each for place in places for each in _manifests_in(place, warn) if each[1].cluster == named.cluster)
        found = _newest_first([(source, named), *others])
    # Masters that begin empty found another cluster of the same name, whose users and secrets do not count here.
    foreign = {path: each for path, each in found if each.precedes(named) or named.precedes(each)}
    known = [(path, each) for path, each in found if path not in foreign]
    candidates = known if source.is_dir() else [(source, named)]
    roots = (path.parent for path, _ in known if not (inside and path == source))
    directories = [BackupDirectory(root) for root in dict.fromkeys(roots)]

    def sound(digest: str) -> Span | None:
        copies = (Span.whole(directory.path(digest)) for directory in directories if directory.is_sound(digest))
        return inside.get(digest) or next(copies, None)

    for path, manifest in candidates:
        if sound(manifest.snapshot) is None:
            warn(f"the snapshot of {path} is damaged or missing; it is passed over")
            continue
        manifest = _completed(manifest, [each for _, each in known])
        if manifest.has_failed and (whole := next((path for path, each in known if not each.has_failed), None)):
            warn(f"{path} lacks data of a kept job; to restore the newest backup that does not, give {whole}")
        files = {digest: file for digest in manifest.sizes if (file := sound(digest))}
        if lost := len(manifest.sizes) - len(files):
            warn(f"{lost} of the {len(manifest.sizes)} files of {path} are damaged or missing")
        secrets = {name: file for name, digest in dict(_secrets(known)).items() if (file := sound(digest))}
        access, above = known[0][1].access, max(each.last_job for _, each in found)
        return Choice(path, access, manifest, files, secrets, above, _alternative(foreign, named))
    raise Damaged(f"{source} holds no sound backup; take another copy. Nothing was changed")


def _completed(manifest: Manifest, others: list[Manifest]) -> Manifest:
    """Returns a backup with those of its `blobs_on_hosts` that any other backup has, the most important first."""
    made, wanted = manifest.without_hosted(), set(manifest.blobs_on_hosts)
    backups = (*others, manifest)
    found = {digest: blob for each in backups for digest, blob in each.chunked_blobs.items() if digest in wanted}
    sizes = ChainMap(*(each.sizes for each in backups))
    return made.with_blobs({one: found[one] for one in manifest.blobs_on_hosts if one in found}, sizes.__getitem__)


def _secrets(backups: list[tuple[Path, Manifest]]) -> Iterator[tuple[str, str]]:
    """Yields the name and digest of each saved secret, oldest backup first, so that the newest wins in a dict."""
    for _, manifest in reversed(backups):
        yield from manifest.secrets.items()


def _alternative(foreign: dict[Path, Manifest], chosen: Manifest) -> str:
    """Returns a hint on how to restore the other cluster of the same name, if `foreign` has backups of one."""
    if not foreign:
        return ""
    path, newest = next(iter(foreign.items()))
    side = "before" if newest.precedes(chosen) else "after"
    return f"the masters once began empty; to restore the cluster from {side} that instead, give {path}"


def _of_cluster(backups: list[tuple[Path, Manifest]], cluster: str, source: Path) -> list[tuple[Path, Manifest]]:
    """Returns the backups of `cluster`, or all if they are of a single cluster of any name. Errors: DepalmaError."""
    clusters = sorted({manifest.cluster for _, manifest in backups})
    if len(clusters) == 1:
        return backups
    if cluster not in clusters:
        raise DepalmaError(
            f"{source} holds backups of the clusters {', '.join(clusters)}; give a directory of only one"
        )
    return [each for each in backups if each[1].cluster == cluster]
