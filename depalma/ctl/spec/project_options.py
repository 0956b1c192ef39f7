"""`--project`, `--with`, `--python`, `--image`, `--data hf://…`: the source, software and models that a job brings."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from msgspec.structs import replace

from depalma.client.project.image_packages import with_more_packages, with_new_packages
from depalma.client.project.request import (
    INSTALLED,
    ProjectRequest,
    default_options,
    inherited_image,
    inherited_project,
    layered,
    project_in_image,
    request_in_image,
    request_of,
    script_metadata,
)
from depalma.client.submission.job_fields import OptionError, fields_of
from depalma.ctl.failures import USAGE, Failure
from depalma.ctl.session import CliSession
from depalma.ctl.spec.earlier_job import earlier_job
from depalma.errors import ConfigError
from depalma.model.data.hub import is_hub_address
from depalma.model.jobs import DataVersion, Project
from depalma.model.software.images import Image

if TYPE_CHECKING:
    from depalma.ctl.spec.script import Script


def given_options(options: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the given options about project and image as keywords of the Python client. Errors: click.UsageError."""
    given = {name: options[name] for name in ("project", "packages", "python", "uses") if options.get(name)}
    if options.get("project") == "":
        raise click.BadParameter("it is empty; name a directory, such as .", param_hint="'--project'")
    if options.get("image") is not None:  # An empty one overrules [tool.depalma].
        given["image"] = options["image"]
    elif earlier := earlier_job(options).image:
        given = {"image": earlier.reference, "python": earlier.interpreter} | given
    if options.get("no_project"):
        given["project"] = False
    return given


def project_of(
    session: CliSession, options: Mapping[str, Any], script: Script | None, *, upload: bool, defaults: bool
) -> Project | None:
    """Returns the project of a job, once the cluster has it. Without `upload`, it only checks the options.

    `script` is the job's script, if that is Python. With `defaults`, a job gets the project of the task that submits
    it, or that of `[tool.depalma]`. Errors: Failure, Rejected.
    """
    given = given_options(options)
    with project_errors():
        metadata = script_metadata(script.text) if script and not options.get("no_project") else None
        inherited = inherited_project() if defaults and not given and metadata is None else None
        if inherited is not None:
            return inherited
        request: ProjectRequest | None
        if image := _image_of_task(given, defaults=defaults):
            request = request_in_image(image, default_options(), given)
            if kept := project_in_image(request, given):
                return kept
        else:
            request = request_of(**layered(default_options() if defaults else {}, given))
        if script and script.path:
            from depalma.client.project.fetched_code import check_is_sent, fetched_around

            brings_modules = metadata is not None or any(map(options.get, ("inputs", "cwd")))
            root = Path(request.root) if request and request.root else None
            if root or (defaults and not brings_modules):
                check_is_sent(script.path.parent, root)
            elif not brings_modules and (fetched := fetched_around(script.path.parent)):
                raise ConfigError(f"the copy would get only the script from {fetched}; for its modules, give --project")
        if request is not None and request.image and not request.root:
            return None
        if script and metadata is not None:
            request = _for_script(request or ProjectRequest(), script, metadata)
        if request is None or not upload:
            return None
        project = _send(session, request)
    earlier = earlier_job(options).project
    if earlier and earlier.name and not options.get("project"):
        return _with_snapshot(project, earlier)
    return project


def _with_snapshot(packages: Project, earlier: Project) -> Project:
    """Returns the project for a copy whose script brings its own packages, but that keeps the earlier job's files."""
    if packages.source is not None:
        problem = "the script needs local packages, so the copy would lose the files of its project; give --project"
        raise Failure(problem, exit_code=USAGE, code="bad_project")
    of_snapshot = ("source", "directory", "import_paths", "name", "git_commit", "git_dirty", "is_partial")
    return replace(packages, **{field: getattr(earlier, field) for field in of_snapshot})


def image_of(
    session: CliSession, options: Mapping[str, Any], script: Script | None, *, upload: bool, defaults: bool
) -> Image | None:
    """Returns the image of a job, once the cluster has it. Without `upload`, it only checks the options.

    `script` is the job's script, if that is Python. With `defaults`, a job gets the image of the task that submits it,
    or that of `[tool.depalma]`. Errors: Failure, Rejected.
    """
    given = given_options(options)
    with project_errors():
        metadata = script_metadata(script.text) if script and not options.get("no_project") else None
        is_plain = defaults and not given and metadata is None
        if inherited := _image_of_task(given, defaults=defaults):
            if not is_plain:
                added = request_in_image(inherited, default_options(), given)._replace(script_metadata=metadata)
                inherited = with_more_packages(inherited, added, _samples_of(added, script))
            return replace(inherited, python="")
        if is_plain and inherited_project():
            return None
        request = request_of(**layered(default_options() if defaults else {}, given))
        if request is None or not request.image:
            return None
        request = request._replace(script_metadata=metadata)
        samples = _samples_of(request, script)
        if options.get("image") is None and (earlier := earlier_job(options).image):
            return with_new_packages(earlier, request, samples)
        if not upload:
            return Image(request.image)
        from depalma.client.project.images import ImageSender

        sender = ImageSender(" ".join(session.connection.masters), session.run, session.narrate)
        return replace(session.upload(lambda: sender.send(request)), samples=samples)


def _samples_of(request: ProjectRequest, script: Script | None) -> dict[str, str]:
    if not (request.packages or request.script_metadata):
        return {}
    from depalma.client.project.image_package_check import samples_of

    return samples_of(request, script.path if script else None)


def _image_of_task(given: Mapping[str, Any], *, defaults: bool) -> Image | None:
    """Returns the image of the task that submits a job, if the job keeps it."""
    return inherited_image() if defaults and "image" not in given else None


@contextmanager
def project_errors() -> Iterator[None]:
    """Turns a ConfigError into a usage failure, without click's pointer to `--help`, which would not help."""
    try:
        yield
    except ConfigError as error:
        raise Failure(str(error), exit_code=USAGE, code="bad_project") from error


def _for_script(request: ProjectRequest, script: Script, metadata: str) -> ProjectRequest:
    """Returns the request with the packages of a script's inline metadata, which replace the project's, as in uv."""
    if request.packages_from or request.interpreter:
        return request
    return request._replace(packages_from=os.path.abspath(script.path or script.name), script_metadata=metadata)


def _send(session: CliSession, request: ProjectRequest) -> Project:
    """Uploads the project that a request describes, and returns the spec's field for it."""
    from depalma.client.project.sending import Cluster, SentProject

    if request.packages_from == INSTALLED:  # depalmactl may be installed as a tool, in an environment of its own.
        request = request._replace(caller_prefix=os.environ.get("VIRTUAL_ENV") or os.environ.get("CONDA_PREFIX", ""))
    cluster = Cluster(" ".join(session.connection.masters), session.run, session.narrate, session.warn, session.quiet)
    return session.upload(lambda: SentProject(request, cluster)).project


def pinned_data(session: CliSession, options: Mapping[str, Any], *, upload: bool) -> tuple[DataVersion, ...] | None:
    """Returns the data of a job once the cluster has all of it; None if nothing comes from the hub.

    Without `upload`, as for a dry run, the hub's data is left out. Errors: click.BadParameter, Failure.
    """
    if not any(map(is_hub_address, options.get("data") or ())):
        return None
    try:
        data = fields_of({"data": options["data"]})["data"]
    except OptionError as error:
        raise click.BadParameter(error.problem, param_hint="'--data'") from error
    if not upload:
        return tuple(each for each in data if not each.needs_pin)
    from depalma.client.hub.sending import pinned

    with project_errors():
        return session.upload(lambda: session.run(pinned(data, session.narrate, quiet=session.quiet)))
