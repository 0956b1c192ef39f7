"""Gives the jobs of a client their project, at a bounded cost for each call."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable, Mapping
from functools import cache, cached_property
from typing import TYPE_CHECKING, Any, NamedTuple

from msgspec.structs import replace

from depalma.client import functions
from depalma.client.api_call import ApiCall
from depalma.client.connecting.login import log_warning
from depalma.client.jobs.named_jobs import spare_sources
from depalma.client.project.image_packages import with_more_packages
from depalma.client.project.request import (
    ProjectRequest,
    default_options,
    find_settings,
    inherited_image,
    inherited_project,
    layered,
    paths_from_top,
    project_in_image,
    request_in_image,
    request_of,
)
from depalma.client.submission.specs import PreparedJob
from depalma.client.submission.submit_directory import host_cwd
from depalma.errors import HostMismatch
from depalma.model.jobs import Project
from depalma.model.software.images import ANY_PYTHON, IMAGE_PYTHON, Image, python_problem
from depalma.shipping.pickling import Packed

if TYPE_CHECKING:
    from depalma.client.project.sending import SentProject

#: A loop prepares its project and its image anew this often, to notice a moved tag or a new platform of hosts.
_REFRESH_S = 30.0
#: Calls that follow each other within `_PAUSE_S` count as a loop. Checking the project for edits before each call would
#: slow a loop down, so the checks may take only `_ADVANCE_S` plus the fraction `_SHARE` of the time that has passed.
_PAUSE_S = 0.25
_SHARE = 0.01
_ADVANCE_S = 0.02
#: Executors with different projects may take turns.
_REMEMBERED = 4


def _tell_terminal(text: str) -> None:
    """Writes a line to stderr, but only at a terminal or in a notebook, where a person waits."""
    if sys.stderr is not None and (sys.stderr.isatty() or "ipykernel" in sys.modules):
        sys.stderr.write(f"depalma: {text}\n")


@cache
def _warn_once(text: str) -> None:
    """Logs a warning only once, since an executor may make a job of each call."""
    log_warning(text)


class ClientProjects:
    """The projects and images of one client. `options` are those of `request_of`. Errors: ConfigError.

    Threads need no lock here: at worst, two of them send the same project.
    """

    def __init__(
        self,
        cluster: str,
        options: Mapping[str, Any],
        tell: Callable[[str], None] = _tell_terminal,
        warn: Callable[[str], None] = _warn_once,
    ) -> None:
        self._cluster = cluster
        self._tell = tell
        self._warn = warn
        self._options = {name: value for name, value in options.items() if value is not None}
        self._sent: dict[ProjectRequest, tuple[SentProject, float]] = {}  #: each with the time of sending
        self._called_s = 0.0  #: when a job last got its project, by the monotonic clock
        self._credit_s = _ADVANCE_S  #: the time that a loop may still spend on checking for edits
        self._inherited = None if self._options else inherited_project()
        self._task_image = None if "image" in self._options else inherited_image()  #: Jobs keep it, or name another.
        self._inherited_image = None if self._options else self._task_image
        #: each with the time of sending, and its `_local_version`
        self._images: dict[ProjectRequest, tuple[Image, float, int]] = {}
        if self._options:  # They are evaluated now, so that mistakes show at once and `chdir` has no effect.
            self._default = self._request_for({})
            if self._default and self._options.get("project"):
                self._options["project"] = self._default.packages_from or self._default.root
            if self._default and self._options.get("image"):
                self._options["image"] = self._default.image

    @cached_property
    def _default(self) -> ProjectRequest | None:
        """The project of jobs that name none: from the client's options and `[tool.depalma]`. It is read once."""
        return self._request_for({})

    @cached_property
    def _default_entrypoint(self) -> str | None:
        """The program that `[tool.depalma]` puts in place of an image's entry point, if any. It is read once."""
        settings = find_settings()
        return settings.entrypoint() if settings else None

    def _request_for(self, of_job: Mapping[str, Any]) -> ProjectRequest | None:
        """Returns the project that a job asks for: its options on top of the client's, and those on top of
        `[tool.depalma]`.
        """
        if self._task_image and "image" not in of_job:
            return request_in_image(self._task_image, default_options(), self._options, of_job)
        return request_of(**layered(default_options(), self._options, of_job))

    def has_project(self, prepared: PreparedJob) -> bool:
        """Returns whether a job has a project, an image or `hf://` data, so that `attach` may have to block."""
        if prepared.spec.data and _needs_hub(prepared):
            return True
        return bool(prepared.project_options or self._inherited or self._inherited_image or self._default)

    def attach(
        self, prepared: PreparedJob, run: Callable[[ApiCall[Any]], Any], *, in_loop: bool = False
    ) -> PreparedJob:
        """Uploads a job's project, image and `hf://` data, and returns the job with references to them.

        The job also gets the means to repeat the upload if the cluster frees it. `in_loop` says that many calls may
        follow, so that a recent upload may be reused. Errors: ConfigError, HostMismatch, Rejected, NoLeader.
        """
        if not self.has_project(prepared):
            return prepared
        if prepared.spec.after:
            run(spare_sources(prepared.spec.after))
        if prepared.project_options:
            request = self._request_for(prepared.project_options)
        else:
            request = None if self._inherited or self._inherited_image else self._default
        return replace(
            self._store(prepared, request, run, in_loop=in_loop), attached=_Attached(self, prepared, request)
        )

    def _store(
        self,
        prepared: PreparedJob,
        request: ProjectRequest | None,
        run: Callable[[ApiCall[Any]], Any],
        *,
        in_loop: bool,
    ) -> PreparedJob:
        """Uploads the job's `hf://` data, image and project, and returns the job with references to them.

        In a loop, a recent upload is reused. Inside a task, a job without project options inherits the task's project
        and image, which the cluster has already. In an image, its options apply on top of these.
        """
        if prepared.spec.data and _needs_hub(prepared):
            from depalma.client.hub.sending import pinned

            prepared = replace(prepared, spec=replace(prepared.spec, data=run(pinned(prepared.spec.data, self._tell))))
        if (self._inherited or self._inherited_image) and not prepared.project_options:
            prepared = _with_image(prepared, self._inherited_image) if self._inherited_image else prepared
            return _with_project(prepared, self._inherited) if self._inherited else prepared
        if request is None:
            return prepared
        if self._task_image and "image" not in prepared.project_options:
            prepared = _with_image(prepared, with_more_packages(self._task_image, request, _samples_of(request)))
            if kept := project_in_image(request, self._options | prepared.project_options):
                return _with_project(prepared, kept)
        elif request.image:
            prepared = _with_image(prepared, self._image_for(request, run, in_loop=in_loop))
            if prepared.spec.kind == "command" and prepared.spec.entrypoint is None:
                prepared = replace(prepared, spec=replace(prepared.spec, entrypoint=self._default_entrypoint))
        if request.image and not request.root:
            return prepared
        sent, sent_at = self._sent.get(request, (None, 0.0))
        if sent is None or not (in_loop and 0 <= time.time() - sent_at < _REFRESH_S and self._seems_current(sent)):
            sent = self._send(request, run)
        self._called_s = time.monotonic()
        return _with_project(prepared, sent.project)

    def _send(self, request: ProjectRequest, run: Callable[[ApiCall[Any]], Any]) -> SentProject:
        """Uploads a project as it is now, and remembers it beside the few that were sent last."""
        from depalma.client.project.sending import Cluster, SentProject

        sent = SentProject(request, Cluster(self._cluster, run, self._tell, self._warn))
        self._sent = dict(list(self._sent.items())[-_REMEMBERED:]) | {request: (sent, time.time())}
        return sent

    def _image_for(self, request: ProjectRequest, run: Callable[[ApiCall[Any]], Any], *, in_loop: bool) -> Image:
        """Returns the pinned image of a request. In a loop, the last answer is reused for `_REFRESH_S`."""
        image, sent_at, sent_version = self._images.get(request, (None, 0.0, 0))
        version = _local_version(request.image)
        is_current = version in (0, sent_version) and 0 <= time.time() - sent_at < _REFRESH_S
        if image is None or not (in_loop and is_current):
            from depalma.client.project.images import ImageSender

            samples = _samples_of(request)
            image = replace(ImageSender(self._cluster, run, self._tell).send(request), samples=samples)
            self._images[request] = image, time.time(), version
        return image

    def _seems_current(self, sent: SentProject) -> bool:
        """Returns whether a project is unchanged since it was sent.

        Once a loop has used up its time budget for this check, the answer is True without looking.
        """
        began_s = time.monotonic()
        pause_s = began_s - self._called_s
        self._credit_s = _ADVANCE_S if pause_s > _PAUSE_S else min(_ADVANCE_S, self._credit_s + pause_s * _SHARE)
        if self._credit_s <= 0:
            return True
        is_current = sent.is_current()
        if is_current:
            self._credit_s -= time.monotonic() - began_s
        return is_current


class _Attached(NamedTuple):
    """Implements `AttachedProject`. It keeps the request, because the program may change its directory meanwhile."""

    projects: ClientProjects
    prepared: PreparedJob
    request: ProjectRequest | None

    def forget_uploads(self) -> None:
        """Clears the client's cache of uploaded projects and images, after the cluster has freed one of their blobs."""
        self.projects._sent.clear()
        self.projects._images.clear()

    def store(self, run: Callable[[ApiCall[Any]], Any]) -> PreparedJob:
        """Uploads the job's project, image and data unless they are cached, and returns the job that names them."""
        return self.projects._store(self.prepared, self.request, run, in_loop=True)

    def with_current_files(self, job: PreparedJob, run: Callable[[ApiCall[Any]], Any]) -> PreparedJob:
        """Returns the job with the project's files as they are now; the same object if they have not changed."""
        request, projects, old = self.request, self.projects, job.spec.project
        if request is None or not request.root or old is None:
            return job
        options = self.prepared.project_options
        if projects._task_image and "image" not in options and project_in_image(request, projects._options | options):
            return job  # It keeps the project of the task in which this program runs.
        sent, _ = projects._sent.get(request, (None, 0.0))
        if sent is None or not sent.has_same_files():
            sent = projects._send(request, run)
        if sent.project.source == old.source:
            return job
        return replace(job, spec=replace(job.spec, project=_with_project(self.prepared, sent.project).spec.project))


def _local_version(image: str) -> int:
    """Returns a number that changes when an archive or an OCI layout is written anew; 0 if there is no such file."""
    if not os.path.isabs(image):
        return 0
    try:
        return os.stat(f"{image}/index.json" if os.path.isdir(image) else image).st_ctime_ns
    except OSError:
        return 0


def _needs_hub(prepared: PreparedJob) -> bool:
    """Returns whether a job has `hf://` data that is still to be resolved to a commit of the Hugging Face Hub."""
    return any(data.needs_pin for data in prepared.spec.data)


def _has_bytecode(prepared: PreparedJob) -> bool:
    """Returns whether a job's pickles contain bytecode, or may later because the job is open.

    Bytecode needs the caller's version of Python.
    """
    return prepared.spec.open or any(isinstance(one, Packed) and one.has_bytecode for one in prepared.pickles)


def _with_image(prepared: PreparedJob, image: Image) -> PreparedJob:
    """Returns the job with its image, and with the Python version that its functions need there.

    Errors: HostMismatch.
    """
    needed = functions.python_version() if _has_bytecode(prepared) else ANY_PYTHON
    image = replace(image, python=needed if prepared.spec.kind == "function" else "")
    # The official images of Python name their version. Other images are tried by the first host that installs them.
    for platform in image.platforms if image.interpreter == IMAGE_PYTHON else ():
        if problem := python_problem(image, platform.env.get("PYTHON_VERSION", "")):
            raise HostMismatch(problem)
    of_cwd = host_cwd(prepared.spec.cwd, was_relative=prepared.was_cwd_relative)
    return replace(prepared, spec=replace(prepared.spec, image=image, python="", host_cwd=of_cwd))


def _samples_of(request: ProjectRequest) -> dict[str, str]:
    if not request.packages:
        return {}
    from depalma.client.project.image_package_check import samples_of

    return samples_of(request)


def _with_project(prepared: PreparedJob, project: Project) -> PreparedJob:
    """Returns the job with its project.

    Errors: HostMismatch if the job has bytecode, and the project another version of Python.
    """
    spec = prepared.spec
    if spec.kind == "function" and _has_bytecode(prepared):
        own = functions.python_version()
        if project.interpreter:
            project = replace(project, python=own)  # The worker compares this with its own version.
        elif project.python.rstrip("t").split(".")[:2] != own.split("."):
            has = f"Python {project.python}" if project.python else "no Python"
            raise HostMismatch(
                f"the project has {has}, but this program runs on Python {own}, whose code no other version can run. "
                f'Pass python="{own}", name the function as text, or start the program on the same Python as the '
                "project, if that is 3.14 or later"
            )
    # `python` is cleared, or the scheduler would compare it with the agents' Python instead of the project's.
    spec = replace(spec, project=project, python="", **paths_from_top(project.directory, spec.outputs, spec.checkpoint))
    return replace(prepared, spec=spec)
