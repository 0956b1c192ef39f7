"""Names the files that a task has written into its image, and that are thrown away with its root.

Standard library only. A search holds up the monitor or a worker, so it ends after `MAX_ENTRIES` entries.
"""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Iterable
from itertools import islice

from depalma.agent.monitor.image_changes import MOST_NAMED, ImageChanges, entries_of, first_names
from depalma.agent.monitor.image_roots import MAX_ENTRIES, OUTSIDE, SYSTEM_DIRECTORIES

_UNSEARCHED = f"any beyond the {MAX_ENTRIES:,} new entries that were searched"
_TEMPORARY = {"/tmp", "/var/tmp"}
_OF_PYTHON = ("__pycache__", "site-packages", "conda-meta")
_OF_PREFIX = {"bin", "etc", "games", "include", "lib", "lib32", "lib64", "libexec", "man", "sbin", "share"}
#: By directory, the entries that belong to the system. Applications often live beside them, as in /usr/src/app.
_OF_SYSTEM = {
    "/": SYSTEM_DIRECTORIES - {"usr", "var"},
    "/usr": _OF_PREFIX,
    "/usr/local": _OF_PREFIX,
    "/var": {"backups", "cache", "db", "lib", "lock", "log", "mail", "run", "spool", "tmp"},
}
#: The caches and settings that programs leave in any home directory.
_OF_ANY_HOME = frozenset({
    ".astropy", ".cache", ".conda", ".config", ".cupy", ".dbus", ".fontconfig", ".gradle", ".ipynb_checkpoints",
    ".ipython", ".java", ".julia", ".jupyter", ".keras", ".local", ".m2", ".mamba", ".matplotlib",
    ".mypy_cache", ".npm", ".numba", ".nv", ".pki", ".pytest_cache", ".rnd", ".ruff_cache", ".torch",
    ".triton", ".viminfo", ".wget-hsts", ".Xauthority",
})  # fmt: skip
#: Those of shells and other prompts. They are named one by one, because a `.loss_history` is a result.
_HISTORIES = frozenset({
    ".ash_history", ".bash_history", ".duckdb_history", ".gdb_history", ".irb_history", ".julia_history",
    ".ksh_history", ".lesshst", ".mariadb_history", ".mysql_history", ".node_repl_history", ".php_history",
    ".psql_history", ".python_history", ".R_history", ".rediscli_history", ".Rhistory", ".scala_history",
    ".sh_history", ".sqlite_history", ".zsh_history",
})  # fmt: skip


class ImageSearch:
    """Searches what one process has written to its root."""

    def __init__(self, changes: ImageChanges) -> None:
        self._changes, self._upper = changes, changes.upper
        # An application may live in one of the system's directories, which the search from the root leaves out.
        # That may be /tmp itself, as in micromamba's images, but not if the image has nothing there.
        directory = changes.working_directory()
        is_only_temporary = directory in _TEMPORARY and not any(entries_of(changes.lower + directory))
        self._tops = {"/"} if is_only_temporary else {"/", directory}
        self._searched: set[str] = set()  #: the directories of the last search

    def lost_files(self) -> list[str]:
        """Returns the first files of an ended command that look like results, and not like caches or the system's."""
        # After `mkdir -p`, a task may believe that it writes to a directory of the host's /tmp.
        in_tmp = _first_entries(f"{self._upper}/tmp")
        temporary = (f"/tmp/{entry.name}" for entry in in_tmp if self._may_be_result(entry))
        # `$SLURM_SUBMIT_DIR/..` may lead to `OUTSIDE`.
        directories = [*self._tops, *self._changes.entered_directories(), OUTSIDE, *filter(os.path.isdir, temporary)]
        start = self._changes.kept_directory()
        own = self._passing_for_own(start)
        found = self._first_results([*directories, *own], start)
        linked_files = {path for path in own if self._is_written_file(path)}
        return [*sorted(linked_files.difference(found)), *found]

    def _is_written_file(self, path: str) -> bool:
        written = self._upper + path
        is_file = os.path.isfile(written) and not os.path.islink(written)
        return is_file and self._changes.is_plain_directory(os.path.dirname(written))

    def _passing_for_own(self, start: str) -> list[str]:
        """Returns the system's paths that a command takes for its own, as it reaches them by relative paths."""
        if start == "/":
            return [] if self._changes.image_has("/run") else ["/run"]
        targets = self._changes.link_targets(start) if start else ()
        return [path for path in targets if f"{path}/".startswith(("/var/", "/run/")) and path not in _TEMPORARY]

    def lost_files_of_call(self, cwd: str, since_ns: int) -> list[str]:
        """Returns the first files that a function has written into its image since `since_ns`, and that look like
        results.

        The time matters because a worker's root has the files of earlier jobs too. The host's /tmp is hidden there.
        """
        return self._first_results([cwd or "/", *self._tops], cwd, since_ns)

    def has_new_entries(self, since_ns: int) -> bool:
        """Returns whether a directory of the last search has changed, which is much quicker than another search."""
        return not self._searched or any(_has_changed(directory, since_ns) for directory in self._searched)

    def _first_results(self, directories: Iterable[str], start: str, since_ns: int = 0) -> list[str]:
        """Searches breadth first for files changed since `since_ns`, and gives up after `MAX_ENTRIES`.

        It returns at most one file more than a warning names, so that the warning can say "and more". `start` is the
        directory of the image in which the process has started, if any.
        """
        home = start if start == self._changes.home() else ""
        self._searched = {os.path.normpath(self._upper + directory) for directory in (*directories, home) if directory}
        pending, left = deque(sorted(filter(self._changes.is_plain_directory, self._searched))), MAX_ENTRIES
        found: list[str] = []
        while pending and left > 0:
            entries = _first_entries(last := pending.popleft())
            left -= len(entries)
            for entry in (each for each in entries if self._may_be_result(each, home)):
                if entry.is_dir(follow_symlinks=False) and entry.path not in self._searched:
                    self._searched.add(entry.path)
                    pending.append(entry.path)
                elif entry.is_file(follow_symlinks=False) and _has_changed(entry.path, since_ns):
                    found.append(entry.path.removeprefix(self._upper))
                if len(found) > MOST_NAMED:
                    return sorted(found)
        # A worker's earlier job may have filled that directory, and has been told so.
        return sorted(found) if left > 0 or not _has_changed(last, since_ns) else [*sorted(found), _UNSEARCHED]

    def _may_be_result(self, entry: os.DirEntry[str], home: str = "") -> bool:
        """Returns whether an entry is worth naming. A hidden one is only in the `home` where the process has started.

        A command's hidden files are kept in any other directory where it starts, so their loss would be a surprise.
        """
        parent, name = os.path.split(entry.path.removeprefix(self._upper))
        if name in _OF_PYTHON or name in _OF_SYSTEM.get(parent, ()):
            return False
        if not name.startswith("."):
            return True
        if parent == home:
            return name not in _OF_ANY_HOME and name not in _HISTORIES
        return bool(home) and parent.startswith(os.path.join(home, "."))


def lost_files_warning(files: list[str]) -> str:
    """Returns the warning that names the files which are thrown away with the image's root."""
    return (
        f"files in the image are not kept: {first_names(files)}; write results to $DEPALMA_SCRATCH or a shared folder"
    )


def _has_changed(path: str, since_ns: int) -> bool:
    try:
        return not since_ns or os.lstat(path).st_ctime_ns >= since_ns
    except OSError:  # It has been removed, or is a `cwd` in which nothing was written yet.
        return False


def _first_entries(directory: str) -> list[os.DirEntry[str]]:
    return list(islice(entries_of(directory), MAX_ENTRIES))
