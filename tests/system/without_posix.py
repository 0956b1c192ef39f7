"""Makes this process lack what Windows lacks, then runs the commands and the program of `test_client_laptops.py`."""

from __future__ import annotations

# These have ways of their own for Windows, which they choose by sys.platform.
import asyncio  # noqa: F401
import json
import os
import pkgutil
import pydoc
import re
import shutil
import signal
import sys
from importlib import import_module, reload

import aiohttp  # noqa: F401
import click._termui_impl  # noqa: F401
import psutil  # noqa: F401

MODULES = "fcntl grp pty pwd readline resource syslog termios tty uvloop"
FUNCTIONS = (
    "chown fchmod fchown fdatasync fork getegid geteuid getgid getloadavg getpgid getpgrp getuid killpg mkfifo nice "
    "pread register_at_fork sched_getaffinity setsid statvfs sysconf tcgetpgrp "
    "O_CLOEXEC O_DIRECTORY O_NOFOLLOW O_NONBLOCK O_PATH WNOHANG"
)
#: Modules that are run and not imported, the steps of Slurm's jobs, which run only on hosts, and what needs Dask.
PROGRAMS = re.compile(r"\.(__main__$|hub\.program$|slurm\.steps\.|dask_scheduler$)")
SIGNALS_OF_WINDOWS = {"SIGABRT", "SIGFPE", "SIGILL", "SIGINT", "SIGSEGV", "SIGTERM"}


def main() -> None:
    sys.modules.update(dict.fromkeys(MODULES.split()))  # None: importing it fails
    for name in FUNCTIONS.split():
        delattr(os, name)
    os.supports_dir_fd.clear()
    reload(shutil)  # it chooses its way by that
    for name in (*signal.Signals.__members__.keys() - SIGNALS_OF_WINDOWS, "alarm", "setitimer", "pthread_sigmask"):
        delattr(signal, name)

    import depalma
    from depalma.ctl.main import cli

    for package in ("depalma.client", "depalma.ctl"):
        for module in pkgutil.walk_packages(import_module(package).__path__, f"{package}."):
            if not PROGRAMS.search(module.name):
                import_module(module.name)
    assert "class LocalCluster" in pydoc.plain(pydoc.render_doc(depalma))
    sys.path[0] = os.getcwd()
    exec(sys.argv[1], {"__name__": "__main__"})
    for arguments in json.loads(sys.argv[2]):
        try:
            cli.main(arguments, prog_name="depalmactl")
        except SystemExit as ended:
            if ended.code:
                sys.exit(f"{arguments}: exit code {ended.code}")


if __name__ == "__main__":
    main()
