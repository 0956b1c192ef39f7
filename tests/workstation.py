"""Runs a program under an agent's account on a workstation with users: `workstation.py KIND FOLDER PROGRAM…`.

It needs root. Accounts, the root helper and its `sudo` exist only in a mount namespace of the program's own; what is to
be in /etc comes from FOLDER/etc. KIND is the sandbox that the workstation allows: namespaces, landlock or accounts.
"""

from __future__ import annotations

import os
import shutil
import sys
from pathlib import Path

import depalma
from depalma.agent.monitor import run_as
from depalma.agent.monitor.namespaces import call
from depalma.agent.sandboxes import helper_program

AGENT = 61000
UIDS = {"root": 0, "daemon": 1, "agent": AGENT, "ann": 61001, "robert": 61002}
LAB = 61100
LISTED = "ann\nbob robert  # another name\nrooty root\ndaemon\nagent\nghost\n"
_NEW_MOUNTS, _BIND_ALL, _PRIVATE_ALL = 0x20000, 0x5000, 0x44000
#: Does what sudo does with the documented rule, so that the machine of the tests needs no sudo.
_SUDO = f"""#!/bin/sh
[ "$1 $2" = "-n {run_as.PROGRAM}" ] && shift && exec /mnt/setpriv --reuid 0 --regid 0 --clear-groups \
  env -i SUDO_UID={AGENT} SUDO_GID={AGENT} SUDO_USER=agent "$@"
"""


def mount(source: str, target: Path | str, kind: str = "", flags: int = 0, options: str = "") -> None:
    call("mount", source.encode(), os.fsencode(target), kind.encode(), flags, options.encode(), about=str(target))


def open_the_way(paths: list[Path]) -> None:
    """Lets every account reach these directories, also below /root."""
    sources = {path: os.open(path, os.O_PATH) for path in sorted(paths)}
    for path, source in sources.items():
        for above in reversed(path.parents):
            if above.exists() and not above.stat().st_mode & 0o001:
                mount("tmpfs", above, "tmpfs", options="mode=755")
        if not path.exists():
            path.mkdir(parents=True)
            mount(f"/proc/self/fd/{source}", path, flags=_BIND_ALL)


def add_accounts(directory: Path) -> None:
    etc = directory / "etc"
    (etc / "depalma").mkdir(parents=True, exist_ok=True)
    (etc / "depalma" / "accounts").write_text(LISTED)
    (etc / "passwd").write_text("".join(f"{name}:x:{n}:{n}::{directory}/{name}:/bin/sh\n" for name, n in UIDS.items()))
    (etc / "group").write_text(f"root:x:0:\nlab:x:{LAB}:ann\n")
    mount("overlay", "/etc", "overlay", options=f"lowerdir={etc}:/etc")
    mount(f"{etc}/depalma", "/etc/depalma", flags=_BIND_ALL)  # an overlay would not show changes


def add_helper() -> None:
    mount("tmpfs", "/mnt", "tmpfs", options="mode=755")
    shutil.copy("/usr/bin/setpriv", "/mnt")
    os.chmod("/mnt/setpriv", 0o4755)
    for name in ("bin", "libexec"):
        os.makedirs(f"/mnt/local/{name}")
    Path("/mnt/local/bin/sudo").write_text(_SUDO)
    os.chmod("/mnt/local/bin/sudo", 0o755)
    helper_program.write(Path(run_as.PROGRAM.replace("/usr", "/mnt")))
    # An overlay hides the mounts below it, such as a GPU's driver in /usr/local/nvidia.
    below = {path: os.open(path, os.O_PATH) for path in Path("/usr/local").iterdir() if path.is_mount()}
    mount("overlay", "/usr/local", "overlay", options="lowerdir=/mnt/local:/usr/local")
    for path, source in below.items():
        mount(f"/proc/self/fd/{source}", path, flags=_BIND_ALL)


def main(kind: str, directory: Path, argv: list[str]) -> None:
    os.umask(0o022)
    call("unshare", _NEW_MOUNTS)
    mount("", "/", flags=_PRIVATE_ALL)
    open_the_way([directory, Path(sys.prefix), Path(sys.base_prefix), Path(depalma.__file__).parents[1]])
    add_accounts(directory)
    if kind == "accounts":
        add_helper()
    if kind == "landlock":  # as in containers: where a part of /proc is covered, nobody may mount another
        mount(os.devnull, "/proc/cmdline", flags=_BIND_ALL)
    os.setgroups([])
    os.setgid(AGENT)
    os.setuid(AGENT)
    os.chdir(directory / "agent")
    path = f"{directory}/agent/.pyenv/shims:{directory}/agent/.local/bin:/usr/local/bin:/usr/bin:/bin"
    variables = {"HOME": str(directory / "agent"), "PATH": path, "CLOUD_KEY": "secret-variable"}
    os.execve(argv[0], argv, variables)


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]), sys.argv[3:])
