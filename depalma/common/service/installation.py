"""Makes a daemon's directory a service, and undoes that. Callers hold the directory's lock."""

from __future__ import annotations

import dataclasses
import io
import os
import shlex
import zipfile
from pathlib import Path

from depalma.common.files import durable
from depalma.common.service import autostart, launch, systemd
from depalma.common.service.directory import Definition, ServiceDirectory, write

_SCRIPT = """\
#!/bin/sh
# Written by Depalma; without arguments it says what it can do.
python={python}
folder={folder}
case "$1" in boot | unit) # Python may be on a file system that comes late
  for n in $(seq 240); do [ -x "$python" ] && break; sleep 1; done
esac
exec "$python" -I -S "$folder/service.pyz" "$folder" "$@"
"""
_MAIN = "from depalma.common.service.command import main\n\nraise SystemExit(main())\n"


def install(directory: ServiceDirectory, definition: Definition) -> Definition:
    """Writes the service, and adds or removes its start at boot; starts nothing. Returns what was stored."""
    before = directory.definition()
    script = _SCRIPT.format(python=shlex.quote(definition.argv[0]), folder=shlex.quote(str(directory.path)))
    write(directory.program, _program())
    write(directory.launcher, Path(launch.__file__).read_bytes())
    write(directory.script, os.fsencode(script), 0o700)
    definition = dataclasses.replace(definition, unit=(before or definition).unit, obstacle="")
    directory.define(definition)  # First, so that no unit or crontab line is ever without a definition.
    if definition.autostart:
        definition = dataclasses.replace(definition, obstacle=autostart.add(definition.unit, directory.script))
        directory.define(definition)
    elif before and before.autostart:
        autostart.remove(before.unit, directory.script)
    return definition


def uninstall(directory: ServiceDirectory) -> bool:
    """Removes a service, so that nothing starts its daemon on this machine again. Returns whether there was one."""
    definition = directory.definition()
    if definition is None or not (definition.is_for_this_machine or directory.ran_since_boot()):
        # the daemon may have moved from here to another machine with this home directory
        if directory.program.exists():
            autostart.remove("", directory.script)
        return False
    if definition.autostart:
        autostart.remove(definition.unit, directory.script)
    for file in (directory.definition_file, directory.script, directory.ending_file):
        file.unlink(missing_ok=True)
    durable.sync_to_disk(directory.path)
    return True


def agent_unit(host: str) -> str:
    """Returns the name of the unit that `depalma-agent install` makes."""
    return f"depalma-agent-{host}.service"


def remove_plain_unit(host: str, config: Path) -> None:
    """Stops and removes a unit that runs the same agent without a supervisor."""
    if autostart.is_account_home() and systemd.names(agent_unit(host), config):
        systemd.stop(agent_unit(host))
        systemd.remove(agent_unit(host))


def mount_of(data: str) -> str:
    """Returns the mount point of a `dir` of the cluster file, which need not exist yet."""
    path = (Path.home() / os.path.expanduser(data)).resolve()
    return str(next(place for place in (path, *path.parents) if os.path.ismount(place)))


def _program() -> bytes:
    """Returns the bytes of `service.pyz`: this package and files/durable.py, as a program for any Python.

    With its own copy, a service can also run a release that lacks this package, as after a rollback.
    """
    files = {"__main__.py": _MAIN.encode()}
    for package in ("depalma", "depalma/common", "depalma/common/files"):
        files[f"{package}/__init__.py"] = b""
    for source in (Path(durable.__file__), *sorted(Path(__file__).parent.glob("*.py"))):
        files[source.relative_to(Path(__file__).parents[3]).as_posix()] = source.read_bytes()
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w") as archive:
        for name, data in files.items():
            archive.writestr(zipfile.ZipInfo(name), data)
    return packed.getvalue()
