"""What a project's settings for uv mean for the hosts. A `pylock.toml` carries none of them."""

from __future__ import annotations

from typing import Any

import tomli_w
from packaging.utils import canonicalize_name

from depalma.client.project.request import table_at
from depalma.files.package_files import is_needed
from depalma.model.projects import BuildSettings


def settings_for_hosts(settings: dict[str, Any], python: str) -> str:
    """Returns a table `[tool.uv]` with which uv resolves only for Linux and one minor version of Python.

    Otherwise uv also solves for all later versions, which old pins seldom allow.
    """
    minor = ".".join(python.rstrip("t").split(".")[:2])
    marker = f"sys_platform == 'linux' and python_version == '{minor}'"
    own = settings.get("environments", [])
    fitting = [one for one in ([own] if isinstance(own, str) else own) if is_needed(one, python)]
    table = {key: value for key, value in settings.items() if key not in ("workspace", "sources", "dev-dependencies")}
    table["environments"] = [f"({one}) and {marker}" for one in fitting] or [marker]
    return tomli_w.dumps({"tool": {"uv": table}})


def build_settings(settings: dict[str, Any], package: str) -> BuildSettings:
    """Returns how `uv sync` would build a package."""

    def of_package(key: str) -> Any:
        return {str(canonicalize_name(name)): value for name, value in table_at(settings, key).items()}.get(package, {})

    not_isolated = {str(canonicalize_name(name)) for name in settings.get("no-build-isolation-package", ())}
    extra = [{"requirement": one} if isinstance(one, str) else one for one in of_package("extra-build-dependencies")]
    for_backend = table_at(settings, "config-settings") | of_package("config-settings-package")
    return BuildSettings(
        isolated=not settings.get("no-build-isolation") and package not in not_isolated,
        requires=tuple(one["requirement"] for one in extra if not one.get("match-runtime")),
        requires_locked=tuple(one["requirement"] for one in extra if one.get("match-runtime")),
        variables=of_package("extra-build-variables"),
        config_settings=tuple(
            f"{key}={value}"
            for key, values in for_backend.items()
            for value in (values if isinstance(values, list) else [values])
        ),
    )
