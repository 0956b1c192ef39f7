"""Mistakes of a cluster file that do not keep it from loading.

Masters and agents take such a file, because a cluster may be running with it. The commands that check it refuse it.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterator
from pathlib import Path
from typing import TypedDict

from depalma.common.config import ClusterConfig, HostConfig, MasterConfig, load, text_of
from depalma.common.files import yaml_files
from depalma.errors import ConfigError

_VARIABLE = re.compile(r"\$(?:[A-Za-z_]\w*|\{\w+\})")


class _AsWritten(TypedDict):
    settings: dict[str, str | dict[str, str]]


def checked(file: Path) -> ClusterConfig:
    """Loads a cluster file, and refuses what cannot be meant. Errors: ConfigError, with a line for each mistake."""
    config = load(file)
    _refuse(file, [*_minutes(file), *_variables(config), *_addresses(config)])
    return config


def check_units(file: Path) -> None:
    """Refuses minutes that may be meant as months, by which results would be deleted. Errors: ConfigError."""
    load(file)
    _refuse(file, list(_minutes(file)))


def _refuse(file: Path, mistakes: list[str]) -> None:
    if mistakes:
        raise ConfigError("\n".join(f"{file}: {mistake}" for mistake in mistakes))


def _minutes(file: Path) -> Iterator[str]:
    """Yields a message for each value such as `6m` under a key in days."""
    settings = yaml_files.parse(text_of(file), _AsWritten, where=str(file)).get("settings", {})
    for key, value in settings.items():
        for text in value.values() if isinstance(value, dict) else [value]:
            if key.endswith("_days") and (match := re.fullmatch(r"([0-9.]+)\s*[mM]", text)):
                readings = f"{float(match[1]) * 30:g}d for months, or {match[1]}min for minutes"
                yield f"settings.{key}: {text!r} is ambiguous: write {readings}"


def _variables(config: ClusterConfig) -> Iterator[str]:
    """Yields a message for each path with a variable, which nothing expands."""
    settings = config.settings
    paths = [
        *((f"masters[{master.id}].dir", master.dir) for master in config.masters),
        *((f"hosts[{host.name}].dir", host.dir) for host in config.hosts),
        ("secrets", config.secrets),
        ("settings.backup_dir", settings.backup_dir),
        *(("settings.shared_folders", path) for path in settings.shared_folders),
        *(("settings.health_folders", path) for path in settings.health_folders),
    ]
    for field, path in paths:
        if found := _VARIABLE.search(path):
            yield (
                f"{field}: {found[0]} is not expanded in {path!r}; write the path out, with ~ for the home directory. "
                f"If the cluster has run before, first move its files out of the directory named '{found[0]}'"
            )


def _addresses(config: ClusterConfig) -> Iterator[str]:
    """Yields a message for each address that cannot work, judged by its text alone."""
    entries: dict[str, MasterConfig | HostConfig] = {f"masters[{master.id}]": master for master in config.masters}
    entries |= {f"hosts[{host.name}]": host for host in config.hosts}
    for master in config.masters:
        given = f"masters[{master.id}].host: {master.host!r}"
        others = [one for one in map(_machine, entries.values()) if one not in ("", _machine(master))]
        elsewhere = [one for one in others if not _is_this_machine(one)]
        if "@" in master.host:
            yield f"{given} has an account; write host: {master.host.rpartition('@')[2]} and ssh: {master.host}"
        elif not _is_address(master.host):
            yield f"{given} is no name or address of a machine, such as head.example.org or 10.0.0.1"
        elif _is_this_machine(master.host) and elsewhere:
            yield f"{given} cannot be reached from {elsewhere[0]}; give the name or address by which others know it"
    for where, entry in entries.items():
        field, target = ("ssh", entry.ssh) if entry.ssh else ("host", entry.host)
        if re.fullmatch(r"[^:]+:[0-9]+", target):
            yield f"{where}.{field}: ssh takes no port in {target!r}; write ssh: ssh://{target}"


def _machine(entry: MasterConfig | HostConfig) -> str:
    """Returns the name or address of the machine on which a master or an agent is started; empty if none is given."""
    target = (entry.ssh or entry.host).removeprefix("ssh://").rpartition("@")[2]
    return re.sub(r"^\[(.*)\].*|^([^:]*):[0-9]+$", r"\1\2", target)


def _is_address(text: str) -> bool:
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return bool(re.fullmatch(r"[\w-]+(\.[\w-]+)*\.?", text)) and not re.fullmatch(r"[0-9.]+", text)
    return True


def _is_this_machine(text: str) -> bool:
    """Returns whether an address leads each machine to itself."""
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        return text.lower() == "localhost"
    return address.is_loopback or address.is_unspecified
