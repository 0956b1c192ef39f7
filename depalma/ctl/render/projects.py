"""What `depalmactl` says about the project of a job."""

from __future__ import annotations

import os
import re
import sys
from pathlib import Path
from typing import TYPE_CHECKING

from depalma.client.routes import jobs as job_routes
from depalma.ctl.render.text_format import count
from depalma.ctl.session import CliSession

if TYPE_CHECKING:
    from depalma.client.routes.json_types import ImageJson, JobViewJson, ProjectJson


_SHORT = 12


def image_lines(image: ImageJson | None) -> list[tuple[str, str]]:
    """Returns the lines of `show` about the container image of a job."""
    if not image:
        return []
    packages = f" with {', '.join(image['packages'])}" if "packages" in image else ""
    machines = ", ".join(platform["machine"] for platform in image["platforms"])
    return [("Image", f"{image['reference']}{packages} ({machines})"), ("Digest", image["digest"])]


def project_lines(project: ProjectJson | None) -> list[tuple[str, str]]:
    """Returns the lines of `show` about the project of a job: its name, project snapshot, packages and Python."""
    if not project:
        return []
    lines = []
    if source := project.get("source"):
        parts = [project.get("name", "")]
        if "git_commit" in project:
            changes = " with uncommitted changes" if project.get("git_dirty") else ""
            parts.append(f"commit {project['git_commit'][:_SHORT]}{changes}")
        lines.append(("Project", ", ".join(filter(None, parts))))
        lines.append(("Snapshot", source["digest"][:_SHORT]))
    if environment := project.get("environment"):
        python = f"Python {project['python']}, " if "python" in project else ""
        origin = f" from {project['packages_from']}" if "packages_from" in project else ""
        packages = count(project.get("package_count", 0), "package")
        lines.append(("Environment", f"{python}{packages}{origin} ({environment['digest'][:_SHORT]})"))
    if "interpreter" in project:
        lines.append(("Python", project["interpreter"]))
    return lines


def missing_module_notes(session: CliSession, job: JobViewJson) -> list[str]:
    """Returns advice if a job has failed with a ModuleNotFoundError."""
    failure = job.get("failure") or {}
    modules = re.findall(r"No module named '?([\w.]+)", f"{failure.get('cause')}\n{failure.get('stderr')}")
    if not modules or modules[-1].partition(".")[0] in sys.stdlib_module_names:
        return []
    from depalma.client.project.workspace import members_with
    from depalma.model.output.error_advice import member_advice, module_advice
    from depalma.shipping.installed import requirement_for

    asked = job.get("asked") or session.run(job_routes.job(job["id"]))["asked"]
    if not asked:
        return []
    module, project = modules[-1], asked.get("project")
    top = module.partition(".")[0]
    if members := members_with(module):
        if asked.get("image") or (project or {}).get("interpreter"):  # Neither can install a directory.
            return [f"{module} is missing: it is in {', '.join(members)}; send it with --project, and set PYTHONPATH"]
        return [f"{module} is missing on the host: {member_advice(members, in_python=job.get('kind') == 'function')}"]
    if any(os.path.exists(path) for path in (top, f"{top}.py", f"src/{top}")):
        if project and project.get("is_partial"):
            return [f"{module} is missing: the job gets only the files that --uses names"]
        if project and "source" in project:
            return [f"{module} is missing: {_why_not_imported(module)}"]
        return [f"{module} is missing on the host: submit with --project . to send this directory along"]
    package = requirement_for(module).partition("==")[0] or top
    if asked.get("image"):
        return [
            f"{module} is missing in the image: {module_advice(package, {}, in_python=job.get('kind') == 'function')}"
        ]
    return [
        f"{module} is missing on the host: {module_advice(package, project, in_python=job.get('kind') == 'function')}"
    ]


def _why_not_imported(module: str) -> str:
    """Explains the absence of a module whose top package is in the current directory."""
    from depalma.client.project.project_snapshot import ProjectSnapshot
    from depalma.errors import ConfigError

    stem = module.replace(".", "/")
    path = next(filter(os.path.exists, (f"{stem}.py", stem, f"src/{stem}.py", f"src/{stem}")), None)
    if path is None:
        return (
            "this directory has no such module. If it belongs to another package, such as a member of the workspace, "
            "add that package to the project's dependencies"
        )
    try:
        is_sent = any(found.name == path for found in ProjectSnapshot(Path.cwd()).files)
    except ConfigError, OSError:
        return f"check that {path} is part of the project"
    if is_sent:
        return f"{path} was sent, but is not on Python's path; make it a package in pyproject.toml, or set PYTHONPATH"
    return f".gitignore or .depalmaignore leaves out {path}; a line that begins with ! in .depalmaignore sends it"
