"""Fetches the inputs of a written graph into its directory. Steps share equal files, and never mix different ones."""

from __future__ import annotations

import json
import os
import posixpath
import shutil
from collections.abc import Callable
from itertools import count
from pathlib import Path

from depalma.client.api_call import ApiCall
from depalma.client.routes import job_output
from depalma.client.routes import jobs as job_routes
from depalma.client.transfers import job_code, result_files
from depalma.client.transfers.trees import download_tree
from depalma.common.files import merging, walker
from depalma.common.files.tree_packing import scan
from depalma.model.jobs import Dependency, Payload, Project
from depalma.model.software.projects import FETCHED_LOCK, FETCHED_NAMES, FETCHED_START, OWN_PACKAGES
from depalma.model.task_states import CUT_SHORT_STATES

GRAPH_FILE, SETTINGS_FILE, _NEXT = "graph.yaml", "pyproject.toml", ".depalma-next"
#: No input gets one of these names at the top of the directory.
_RESERVED = frozenset({GRAPH_FILE, SETTINGS_FILE, _NEXT, FETCHED_LOCK, ".git", ".gitignore"})


class NoStep(Exception):
    """A job cannot be a step, for a reason that has shown while its files were fetched."""


class GraphInputs:
    """The files below `top`, to which all returned paths are relative. Errors: ArchiveError, OSError, Rejected."""

    def __init__(self, top: Path) -> None:
        self.step = ""  #: the name of the step whose files come next
        self._top = top
        self._fetched: dict[object, dict[str, str]] = {}

    def add(self, key: object, fetch: Callable[[Path], ApiCall[object]]) -> ApiCall[dict[str, str]]:
        """Has `fetch` make a directory, once for each key, and returns the path of each entry at the top of that.

        They come to the top, or all into a directory of the step if any name is taken by something different.
        """
        if key not in self._fetched:
            new = self._top / _NEXT
            try:
                yield from fetch(new)
                entries, place = sorted(os.listdir(new)), ""
                if not all(_may_join(new / name, self._top / name) for name in entries):
                    places = (f"for-{self.step}" + f"-{number}" * (number > 1) for number in count(1))
                    place = next(one for one in places if not os.path.lexists(self._top / one))
                merging.merge(new, self._top / place)
            finally:
                shutil.rmtree(new, ignore_errors=True)
            self._fetched[key] = {name: posixpath.join(place, name) for name in entries}
        return self._fetched[key]

    def add_one(self, key: object, name: str, fetch: Callable[[Path], ApiCall[object]]) -> ApiCall[str]:
        """Has `fetch` make one file or directory, once for each key, and returns its path."""

        def below(new: Path) -> ApiCall[object]:
            new.mkdir()
            return fetch(new / name)

        (path,) = (yield from self.add((key,), below)).values()
        return path

    def tree(self, tree: Payload, name: str) -> ApiCall[str]:
        """Fetches a stored directory, and returns its path."""
        return self.add_one(tree, name, lambda path: download_tree(tree, path))

    def file(self, name: str, data: bytes) -> ApiCall[str]:
        """Writes a file, and returns its path."""

        def write(path: Path) -> ApiCall[None]:
            path.write_bytes(data)
            yield from ()

        return self.add_one(data, name, write)

    def code(self, job: int, project: Project, name: str) -> ApiCall[str]:
        """Fetches a job's snapshot and lock, and returns their directory. Sending that gives the same snapshot."""

        def fetch(path: Path) -> ApiCall[None]:
            path.mkdir()
            job_code.unpack((yield from job_output.code_archive(job, with_script=False)), path)
            if project.source:
                names = [found.name for found in scan(path, lambda name, _: name in (OWN_PACKAGES, FETCHED_LOCK))]
                (own := path.parent / OWN_PACKAGES).mkdir()
                (path.parent / FETCHED_NAMES).write_text(json.dumps(names))
                (path.parent / FETCHED_START).write_text(project.directory, "utf-8")
                merging.merge(own, path / OWN_PACKAGES)  # This follows no link of the snapshot.

        return self.add_one((project.source, project.environment, project.directory), name, fetch)

    def results(self, taken: Dependency, name: str, *, everything: bool) -> ApiCall[str]:
        """Fetches the files that a dependency brings, and returns their directory. Errors: also NoStep."""
        key = taken.job, taken.task, everything
        return self.add_one(key, name, lambda path: _save_results(taken, path, everything=everything))


def _may_join(new: Path, there: Path) -> bool:
    """Returns whether a file or directory may take a path, since that is free or has the same already."""

    def listing(path: Path) -> set[tuple[str, int]]:
        top = walker.look_at("", str(path))
        return {(one.name, one.status.st_mode) for one in (top, *(walker.walk(top.path) if top.is_directory else ()))}

    if not os.path.lexists(there):
        return there.name not in _RESERVED
    return listing(new) == listing(there) and not any(merging.conflicts(new, there))


def _save_results(taken: Dependency, top: Path, *, everything: bool) -> ApiCall[None]:
    """Saves the files of a job or a task as an input of another job has them. Errors: NoStep, Rejected."""
    job = yield from job_routes.job(taken.job)
    tasks = [] if taken.task is None else [(yield from job_routes.task(f"{taken.job}.{taken.task}"))]
    after = -1 if taken.task is None else None
    while after is not None:
        page = yield from job_routes.task_page(taken.job, {"after": after})
        tasks += page["tasks"]
        after = job_routes.next_after(page)
    is_alone = taken.task is not None or result_files.is_single(job)
    top.mkdir(parents=True)
    for task, place in result_files.with_directories(job, iter(tasks), top, is_alone=is_alone):
        if is_alone or task["state"] not in CUT_SHORT_STATES:
            saving = result_files.save(
                task, place, lambda _: None, job=job, everything=everything, attempt=None, force=False
            )
            if not (yield from saving) and task["left_files"]:
                raise NoStep(f"the files of task {task['id']} are no longer on its host")
