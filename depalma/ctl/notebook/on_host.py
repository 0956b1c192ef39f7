"""The program of a notebook job: JupyterLab, which commits what is saved in it as the task's checkpoint.

It is sent with the job and runs with the project's Python, so it imports nothing of Depalma. The checkpoint holds the
saved files under their own names, and their `HISTORY`, which write_back.py reads on the user's machine.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import os
import shutil
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

#: For each file, the digests of its versions. The first is that of the snapshot. An empty one means that it was absent.
HISTORY = ".history.json"
TOKEN_VARIABLE = "JUPYTER_TOKEN"
_MAX_VERSIONS = 1000


def digest_of(path: Path) -> str:
    """Returns what identifies the content of a file; nothing if there is none."""
    return hashlib.sha256(path.read_bytes()).hexdigest()[:32] if path.is_file() else ""


class SavedFiles:
    """The copies, in the checkpoint directory, of the files below `root` that were saved in JupyterLab."""

    def __init__(self, root: Path, checkpoint: Path) -> None:
        self._root = root.resolve()
        self._checkpoint = checkpoint
        self._history: dict[str, list[str]] = {}
        self._changed: dict[str, None] = {}

    def restore(self) -> None:
        """Repeats in a fresh copy of the project what earlier attempts did to it."""
        if (self._checkpoint / HISTORY).exists():
            self._history = json.loads((self._checkpoint / HISTORY).read_bytes())
        for name in self._history:
            _mirror(self._checkpoint / name, self._root / name)

    def track(self, name: str) -> None:
        """Notes a file before it is written. One behind a link out of the project stays where it is."""
        path = (self._root / name).resolve()
        if path.is_relative_to(self._root):
            name = path.relative_to(self._root).as_posix()
            self._history.setdefault(name, [digest_of(path)])
            self._changed[name] = None

    def track_move(self, old: str, new: str | None) -> None:
        """Notes a file or a directory before it is renamed or, without a new name, deleted."""
        if old.endswith(".ipynb"):
            self.track(old)
        for name in list(self._history):
            if Path(name).is_relative_to(old) and (self._root / name).is_file():
                self.track(name)
                if new is not None:
                    self.track(new + name[len(old) :])

    def update(self) -> None:
        """Copies the noted files into the checkpoint directory. Errors: OSError; the next call tries again.

        The others are left alone. A notebook that is missing after `mv` in a terminal must not lose its last copies.
        """
        for name in self._changed:
            _mirror(self._root / name, self._checkpoint / name)
            self._history[name].append(digest_of(self._checkpoint / name))
            del self._history[name][1:-_MAX_VERSIONS]
        _replace(self._checkpoint / HISTORY, json.dumps(self._history).encode())
        self._changed.clear()


def _commit(saved: SavedFiles) -> str:
    """Stores the saved files in the cluster. Returns why that failed, if it did."""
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
    if source.is_file():
        target.parent.mkdir(parents=True, exist_ok=True)
        if target.is_dir():  # A file has got the name of a deleted directory.
            shutil.rmtree(target)
        _replace(target, source.read_bytes())
        shutil.copymode(source, target)
    elif target.is_file():
        target.unlink()


def _replace(path: Path, data: bytes) -> None:
    """A full disk must not leave half a file: the checkpoint is committed once more when JupyterLab exits."""
    new = path.with_name(".depalma-new")
    new.write_bytes(data)
    new.replace(path)


def _contents_manager(saved: SavedFiles) -> type:
    """Returns Jupyter's file manager, changed to answer only when the cluster has the change."""
    from jupyter_server.services.contents.largefilemanager import AsyncLargeFileManager
    from tornado.web import HTTPError

    class CommittingFileManager(AsyncLargeFileManager):  # type: ignore[misc]
        _turn: asyncio.Lock | None = None

        async def save(self, model: dict[str, Any], path: str = "") -> Any:
            is_kept = path.endswith(".ipynb") or model.get("format") == "text"  # Uploaded data is not.
            if not is_kept:
                return await super().save(model, path)
            async with self._committing():
                saved.track(path.strip("/"))
                return await super().save(model, path)

        async def rename_file(self, old_path: str, new_path: str) -> None:
            async with self._committing():
                saved.track_move(old_path.strip("/"), new_path.strip("/"))
                await super().rename_file(old_path, new_path)

        async def delete_file(self, path: str) -> None:
            async with self._committing():
                saved.track_move(path.strip("/"), None)
                await super().delete_file(path)

        @asynccontextmanager
        async def _committing(self) -> AsyncIterator[None]:
            self._turn = self._turn or asyncio.Lock()  # Before Python 3.10, a lock has to be made in its loop.
            async with self._turn:
                yield
                if problem := await asyncio.to_thread(_commit, saved):
                    raise HTTPError(500, f"The change is only on this host, and would be lost with it: {problem}")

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
    if checkpoint := os.environ.get("DEPALMA_CHECKPOINT"):
        saved = SavedFiles(scratch, Path(checkpoint))
        saved.restore()
        saved.update()  # An empty checkpoint could not be committed at the exit.
        server.update(root_dir=str(scratch.resolve()), contents_manager_class=_contents_manager(saved))
        config.FileContentsManager.update(preferred_dir=os.getcwd(), delete_to_trash=False, always_delete_dir=True)
    LabApp.initialize_server(config=config).start()


if __name__ == "__main__":
    main()
