"""The program of a notebook job: JupyterLab, which commits saved files and those of cells as the task's checkpoint.

It is sent with the job and runs with the project's Python, so it imports nothing of Depalma. The checkpoint holds the
files under their own names, and their `HISTORY`, which write_back.py reads on the user's machine.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import os
import shutil
import stat
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

#: For each file, the digests of its versions. The first is that of the snapshot. An empty one means that it was absent.
HISTORY = ".history.json"
TOKEN_VARIABLE = "JUPYTER_TOKEN"
#: Of the files that cells have written: the names of those that are `stored`, and why each other one is `left_out`.
WRITTEN = ".written.json"
#: Where the job gets the files of earlier notebooks (write_back.py).
EARLIER = ".depalma/earlier"
#: Each save waits until the whole checkpoint is packed, and the user's machine then downloads it.
MAX_WRITTEN_BYTES = 100 * 1024 * 1024
#: A directory with more new files is an unpacked data set or an environment, and must not crowd out the results.
_MAX_FILES_OF_DIRECTORY = 1000
_MAX_VERSIONS = 1000
#: The time for stopping the kernels, and for the last commit.
GRACE_S = 60.0
#: A file counts as complete when it has not changed for so long.
_QUIET_S = 2.0
#: The pause between two searches for files is at least this long, and this many times as long as the last one took.
_PAUSE_S, _PAUSE_FACTOR = 5.0, 20
#: Nobody misses these, so they are not named as left out.
_LITTER = ("__pycache__", ".ipynb_checkpoints", ".virtual_documents", ".depalma")


def digest_of(path: Path) -> str:
    """Returns a digest of a file's content, or an empty text if there is no such file."""
    return hashlib.sha256(path.read_bytes()).hexdigest()[:32] if path.is_file() else ""


class SavedFiles:
    """The copies, in the checkpoint directory, of the files below `root` that have changed."""

    def __init__(self, root: Path, checkpoint: Path) -> None:
        self._root = root.resolve()
        self._checkpoint = checkpoint
        #: For each file, the digests of its versions, as in `HISTORY`.
        self._history: dict[str, list[str]] = {}
        #: The files that the next `update` copies, as an ordered set.
        self._changed: dict[str, None] = {}
        self.from_cells: set[str] = set()  #: the files that were not saved in JupyterLab
        self.left_out: dict[str, str] = {}  #: why other files of cells have no copy

    def restore(self) -> None:
        """Loads the checkpoint of an earlier attempt, and applies its saved and deleted files to the fresh project."""
        if (self._checkpoint / HISTORY).exists():
            self._history = json.loads((self._checkpoint / HISTORY).read_bytes())
        if (self._checkpoint / WRITTEN).exists():
            written = json.loads((self._checkpoint / WRITTEN).read_bytes())
            self.from_cells = set(written["stored"])
            self.left_out = dict.fromkeys(written["left_out"], "left behind by an earlier attempt")
        for name in self._history:
            _mirror(self._checkpoint / name, self._root / name)

    def was_saved_by_user(self, name: str) -> bool:
        """Returns whether JupyterLab has saved a file. No limit applies to such a file."""
        return name not in self.from_cells and bool(self._history.get(name, [""])[-1])

    def track_written(self, name: str, original: Path | None) -> None:
        """Marks a file that a cell has written or deleted, so that the next `update` copies it into the checkpoint.

        `original` is the version that the job was given, if any. Its digest begins the file's history.
        """
        if not self.was_saved_by_user(name):
            self.from_cells.add(name)
        if name not in self._history:
            self._history[name] = [digest_of(original) if original else ""]
        self._changed[name] = None

    def track(self, name: str) -> None:
        """Notes a file before JupyterLab writes it, so that `update` copies it. Links out of `root` are ignored."""
        path = (self._root / name).resolve()
        if path.is_relative_to(self._root):
            name = path.relative_to(self._root).as_posix()
            self._history.setdefault(name, [digest_of(path)])
            self.from_cells.discard(name)
            self._changed[name] = None

    def track_move(self, old: str, new: str | None) -> None:
        """Marks the files that a rename or, with `new=None`, a deletion is about to change, for the next `update`.

        `old` is a file or a directory. Only a notebook and files that already have a history are marked, each under its
        old and its new name.
        """
        if old.endswith(".ipynb"):
            self.track(old)
        for name in list(self._history):
            if Path(name).is_relative_to(old) and (self._root / name).is_file():
                is_from_cell = name in self.from_cells
                for each in [name] if new is None else [name, new + name[len(old) :]]:
                    self.track(each)
                    if is_from_cell:
                        self.from_cells.add(each)

    def update(self) -> None:
        """Copies the noted files into the checkpoint directory. Errors: OSError; the next call tries again.

        The others are left alone. A notebook that is missing after `mv` in a terminal must not lose its last copies.
        """
        for name in self._changed:
            _mirror(self._root / name, self._checkpoint / name)
            self._history[name].append(digest_of(self._checkpoint / name))
            del self._history[name][1:-_MAX_VERSIONS]
        _replace(self._checkpoint / HISTORY, json.dumps(self._history).encode())
        self.from_cells = {name for name in self.from_cells if (self._checkpoint / name).is_file()}
        written = {"stored": sorted(self.from_cells), "left_out": self.left_out}
        _replace(self._checkpoint / WRITTEN, json.dumps(written).encode())
        self._changed.clear()


class WrittenFiles:
    """Finds what cells, terminals and uploads write from now on. `originals` hold the files that the job was given."""

    def __init__(self, root: Path, checkpoint: Path, saved: SavedFiles, originals: Sequence[Path] = ()) -> None:
        self._root = root.resolve()
        self._checkpoint = checkpoint.resolve()
        self._saved = saved
        self._originals = originals
        self._left_behind = dict(saved.left_out)
        self._stamps = {name: _stamp(status) for name, status in self._walk("")}  #: as given, or as last copied

    def search(self, quiet_s: float) -> bool:
        """Tracks the changed files that fit into the limits, and returns whether there is anything to commit.

        A file must have been unchanged for `quiet_s`, unless it has only grown. Small files come first, so that a large
        one cannot crowd them out.
        """
        saved, found = self._saved, dict(self._walk(""))
        tracked = [name for name in saved.from_cells if name not in found]
        for name in tracked:
            self._stamps.pop(name, None)
        changed = [name for name, status in found.items() if self._stamps.get(name) != _stamp(status)]
        sizes_bytes = {name: _size_bytes(self._checkpoint / name) for name in saved.from_cells if name in found}
        room_bytes = MAX_WRITTEN_BYTES - sum(sizes_bytes.values())
        counts = Counter(map(_top_directory, {*changed, *sizes_bytes}))
        left_out = {name: why for name, why in self._left_behind.items() if not os.path.lexists(self._root / name)}
        for name in sorted(changed, key=lambda name: found[name].st_size):
            status, is_limited = found[name], not saved.was_saved_by_user(name)
            growth_bytes = status.st_size - sizes_bytes.get(name, 0) if is_limited else 0
            if is_limited and name not in sizes_bytes and counts[_top_directory(name)] > _MAX_FILES_OF_DIRECTORY:
                left_out[_top_directory(name)] = f"more than {_MAX_FILES_OF_DIRECTORY:,} files"
            elif problem := self._problem_of(name, status):
                left_out[name] = problem
            elif growth_bytes > room_bytes:
                older = "; an older version is stored" if name in sizes_bytes else ""
                left_out[name] = f"beyond the limit of {MAX_WRITTEN_BYTES >> 20} MiB for all files{older}"
            elif abs(time.time() - status.st_mtime) >= quiet_s or self._has_only_grown(name):
                self._stamps[name] = _stamp(status)
                room_bytes -= growth_bytes
                if is_limited or digest_of(self._root / name) != digest_of(self._checkpoint / name):
                    tracked.append(name)
        for name in tracked:
            saved.track_written(name, next((top / name for top in self._originals if (top / name).is_file()), None))
        before, saved.left_out = saved.left_out, left_out
        return bool(tracked) or left_out != before

    def _problem_of(self, name: str, status: os.stat_result) -> str:
        """Returns why a file cannot be stored in the checkpoint, or an empty text if it can."""
        if os.path.basename(name).startswith("."):
            return "hidden"
        if not stat.S_ISREG(status.st_mode):
            return "not a regular file"
        if not name.isprintable():
            return "its name is not printable"
        return "" if os.access(self._root / name, os.R_OK) else "not readable"

    def _has_only_grown(self, name: str) -> bool:
        """Returns whether a file is new, or begins with its stored copy.

        Such a file may be stored while it is being written, as a log never rests. Half of a rewritten model, in
        contrast, must not replace the whole one.
        """
        copy = self._checkpoint / name
        if not copy.is_file():
            return name not in self._stamps
        try:
            return (self._root / name).read_bytes().startswith(copy.read_bytes())
        except OSError:  # It has just been removed.
            return False

    def _walk(self, prefix: str) -> Iterator[tuple[str, os.stat_result]]:
        """Yields name and status of each file and link below `prefix`, except caches and the checkpoint directory.

        A hidden directory is yielded itself, instead of its contents.
        """
        with suppress(OSError), os.scandir(self._root / prefix) as entries:
            for entry in entries:
                if entry.name.startswith(_LITTER) or entry.path == str(self._checkpoint):
                    continue
                if entry.is_dir(follow_symlinks=False) and not entry.name.startswith("."):
                    yield from self._walk(f"{prefix}{entry.name}/")
                else:
                    with suppress(FileNotFoundError):
                        yield prefix + entry.name, entry.stat(follow_symlinks=False)


def _stamp(status: os.stat_result) -> tuple[int, int, int]:
    """Returns size, modification time and inode, by which a changed file is noticed without reading it."""
    return status.st_size, status.st_mtime_ns, status.st_ino


def _size_bytes(path: Path) -> int:
    return path.stat().st_size if path.is_file() else 0


def _top_directory(name: str) -> str:
    """Returns the first directory of a relative path, such as `data/`, or `./` for a file at the top."""
    top, slash, _ = name.partition("/")
    return f"{top}/" if slash else "./"


def place_earlier_files(root: Path) -> None:
    """Adds the files of earlier notebooks that the project's snapshot lacks."""
    for source in (root / EARLIER).rglob("*"):
        target = root / source.relative_to(root / EARLIER)
        if source.is_file() and not os.path.lexists(target):
            try:
                target.parent.mkdir(parents=True, exist_ok=True)
                shutil.copy2(source, target)
            except OSError as error:  # A data set or an input has the name of its directory.
                _warn(f"a file of an earlier notebook is missing: {error}")


def _commit_written_files(saved: SavedFiles, written: WrittenFiles, turn: threading.Lock, end: threading.Event) -> None:
    """The loop of a thread that commits the files which cells have written as the task's checkpoint.

    It searches periodically, less often if that takes long, and a last time after `end` is set. The lock `turn` keeps
    it apart from JupyterLab's saves. A failed commit is retried in the next round.
    """
    problem, pause_s, is_last = "", _PAUSE_S, False
    while not is_last:
        is_last = end.wait(pause_s)
        with turn:
            began_s, before = time.thread_time(), problem
            try:
                if written.search(0.0 if is_last else _QUIET_S) or problem:
                    problem = _commit(saved)
            except OSError as error:
                problem = str(error)
            pause_s = max(_PAUSE_S, (time.thread_time() - began_s) * _PAUSE_FACTOR)
        if problem and problem != before:
            _warn(f"the files of cells are only on this host, and would be lost with it: {problem}")


def _warn(text: str) -> None:
    """Writes a warning in the form that `depalmactl notebook` picks out of the job's stderr and shows to the user."""
    sys.stderr.write(f"depalma: {text}\n")


def _commit(saved: SavedFiles) -> str:
    """Copies the changed files into the checkpoint directory and commits that. Returns the error, or "" on success."""
    try:
        saved.update()
        # With -E and -P, no module of the project can take the place of one that the agent's Python needs.
        command = [os.environ["DEPALMA_PYTHON"], "-E", "-P", "-m", "depalma.ctl", "checkpoint"]
        subprocess.run(command, capture_output=True, text=True, check=True)
    except subprocess.CalledProcessError as error:
        return str(error.stderr.strip().removeprefix("error: ") or error)
    except OSError as error:
        return str(error)
    return ""


def _mirror(source: Path, target: Path) -> None:
    """Makes `target` a copy of the file `source`, or deletes it if there is no such file."""
    if source.is_file():
        for above in target.parents:
            if above.is_file():  # A directory has got the name of a deleted file.
                above.unlink()
        target.parent.mkdir(parents=True, exist_ok=True)
        if target.is_dir():  # A file has got the name of a deleted directory.
            shutil.rmtree(target)
        _replace(target, source.read_bytes())
        shutil.copystat(source, target)
    elif target.is_file():
        target.unlink()


def _replace(path: Path, data: bytes) -> None:
    """Writes a file atomically.

    A full disk must not leave half a file, because the checkpoint is committed once more when JupyterLab exits.
    """
    new = path.with_name(".depalma-new")
    new.write_bytes(data)
    new.replace(path)


def _contents_manager(saved: SavedFiles, turn: threading.Lock) -> type:
    """Returns Jupyter's file manager, changed to answer only when the cluster has the change."""
    from jupyter_server.services.contents.largefilemanager import AsyncLargeFileManager
    from tornado.web import HTTPError

    class CommittingFileManager(AsyncLargeFileManager):  # type: ignore[misc]
        async def save(self, model: dict[str, Any], path: str = "") -> Any:
            """Jupyter calls this to save a file.

            For a notebook or a text, it returns only once the cluster has stored it.
            """
            is_document = path.endswith(".ipynb") or model.get("format") == "text"
            if not is_document:  # Uploaded data is treated like the files of cells.
                return await super().save(model, path)
            async with self._committing():
                saved.track(path.strip("/"))
                return await super().save(model, path)

        async def rename_file(self, old_path: str, new_path: str) -> None:
            """Jupyter calls this to rename a file or a directory. It returns once the change is in a checkpoint."""
            async with self._committing():
                saved.track_move(old_path.strip("/"), new_path.strip("/"))
                await super().rename_file(old_path, new_path)

        async def delete_file(self, path: str) -> None:
            """Jupyter calls this to delete a file or a directory. It returns once the change is in a checkpoint."""
            async with self._committing():
                saved.track_move(path.strip("/"), None)
                await super().delete_file(path)

        @asynccontextmanager
        async def _committing(self) -> AsyncIterator[None]:
            """Holds the lock `turn` while the block changes files, and then commits the checkpoint.

            Errors: HTTPError, which tells JupyterLab that the commit has failed.
            """
            # Waiting in a thread could fill the pool that the holder of the lock needs.
            while not turn.acquire(blocking=False):  # noqa: ASYNC110
                await asyncio.sleep(0.02)
            try:
                yield
                if problem := await asyncio.to_thread(_commit, saved):
                    raise HTTPError(500, f"The change is only on this host, and would be lost with it: {problem}")
            finally:
                turn.release()

    return CommittingFileManager


def _without_announcements(_handler: object, page: dict[str, Any]) -> dict[str, Any]:
    """Keeps JupyterLab from asking on each new host whether it may fetch news."""
    disabled = [*page.get("disabledExtensions", ()), "@jupyterlab/apputils-extension:announcements"]
    return page | {"disabledExtensions": disabled}


def main() -> None:
    """Runs JupyterLab until it is shut down."""
    scratch = Path(os.environ["DEPALMA_SCRATCH"])
    try:
        from jupyterlab.labapp import LabApp
        from traitlets.config import Config
    except ImportError as error:
        sys.exit(f"{sys.executable} cannot run JupyterLab ({error}); install jupyterlab for it, or leave out --python")

    config = Config()
    config.IdentityProvider.token = os.environ.pop(TOKEN_VARIABLE)  # Otherwise `%env` would print it into a notebook.
    config.LabApp.update(news_url=None, check_for_updates_class="jupyterlab.NeverCheckForUpdate", open_browser=False)
    config.LabApp.extension_manager = "readonly"  # The environment is shared by jobs, and cannot be changed.
    server = config.ServerApp
    server.update(ip="127.0.0.1", port=int(os.environ["DEPALMA_PORT_NOTEBOOK"]), port_retries=0, allow_root=True)
    # So a browser stays signed in when the task moves, and its cookie is worth nothing in another job.
    server.cookie_secret = hashlib.sha256(config.IdentityProvider.token.encode()).digest()
    server.tornado_settings = {
        "ws_ping_interval": 0,  # Pings would keep a forgotten tab from ever being idle.
        "page_config_hook": _without_announcements,
    }
    checkpoint = os.environ.get("DEPALMA_CHECKPOINT")
    if not checkpoint:
        LabApp.initialize_server(config=config).start()
        return
    saved, turn, end = SavedFiles(scratch, Path(checkpoint)), threading.Lock(), threading.Event()
    place_earlier_files(scratch)
    saved.restore()
    saved.update()  # An empty checkpoint could not be committed at the exit.
    originals = [Path(top) for top in (os.environ.get("DEPALMA_SOURCE_TREE"), scratch / EARLIER) if top]
    written = WrittenFiles(scratch, Path(checkpoint), saved, originals)
    server.update(root_dir=str(scratch.resolve()), contents_manager_class=_contents_manager(saved, turn))
    config.FileContentsManager.update(preferred_dir=os.getcwd(), delete_to_trash=False, always_delete_dir=True)
    committing = threading.Thread(target=_commit_written_files, args=(saved, written, turn, end), daemon=True)
    committing.start()
    try:
        LabApp.initialize_server(config=config).start()
    finally:
        end.set()
        committing.join(GRACE_S)  # A save that the shutdown has interrupted never releases the lock.


if __name__ == "__main__":
    main()
