"""Says what is in a user's sandbox: which paths are hidden, read-only or hers, and which variables are passed on."""

from __future__ import annotations

import contextlib
import glob
import json
import os
import pwd
import re
import secrets
import sys
from pathlib import Path
from typing import Protocol

import depalma
from depalma.agent.directory.untrusted_files import tail
from depalma.agent.environments.directory import EnvironmentDirectory, runtime_directory
from depalma.agent.environments.pythons import uv_pythons
from depalma.agent.monitor import sandbox
from depalma.agent.monitor.messages import SpawnRequest
from depalma.agent.monitor.namespaces import FRESH, FRESH_DIRECTORY, HIDDEN, OWN, READ, SHARED
from depalma.agent.monitor.process_tree import read
from depalma.agent.monitor.spawner import SANDBOX
from depalma.agent.monitor_link import MONITOR_PROGRAM
from depalma.common.config import ClusterConfig, secrets_folder
from depalma.common.security.certificates import CA_KEY_FILE, HOSTS_KEY_FILE, member_file

#: The agent's variables that users' tasks inherit: where software is, and how it behaves. Any other may be a key.
_INHERITED = re.compile(
    r"\w*PATH|(CUDA|JAVA|R|ROCM)_HOME|VIRTUAL_ENV|CONDA_PREFIX|LANG|LANGUAGE|LC_\w+|TZ|PYTHON[A-Z0-9]+|\w+_NUM_THREADS"
    r"|\w+_VISIBLE_DEVICES|SSL_CERT_(FILE|DIR)|DEPALMA_(DEPLOYED|MASTERS|NO_CGROUPS)"
)
_NO_ENVIRONMENT = -(1 << 40)


def inherited_variables() -> dict[str, str]:
    """Returns what the tasks of users get of the agent's environment."""
    return {name: value for name, value in os.environ.items() if _INHERITED.fullmatch(name)}


def account_variables() -> dict[str, str]:
    """Returns the variables that name the agent's account and its shell."""
    return {name: os.environ[name] for name in ("USER", "LOGNAME", "SHELL") if name in os.environ}


def contexts_directory() -> Path:
    """Returns where `depalmactl` keeps the tokens of the agent's account."""
    return Path(os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")) / "depalma"


class ImageRoots(Protocol):
    """Where the unpacked images of each user are."""

    def create(self, user: str) -> None:
        """Makes the user's directory, unless it exists. Errors: OSError."""

    def roots_of(self, user: str) -> Path:
        """Returns the user's directory."""


class Sandboxes:
    """Describes the sandboxes of the agent with the directory `root` and the cluster file `file`."""

    def __init__(self, root: Path, config: ClusterConfig, file: Path, images: ImageRoots) -> None:
        self._root = root
        self._images = images
        self._config = config
        self._file = file.absolute()

    def request(self, key: int, user: str) -> SpawnRequest:
        """Returns the request by which the agent's monitor starts a user's sandbox, with the paths that it shows and
        hides.
        """
        settings, own = self._config.settings, self._root / "people" / user
        trees, environments = self._root / "trees" / user, EnvironmentDirectory(self._root, user)
        with contextlib.suppress(OSError):  # A sandbox shows only what exists when it starts.
            trees.mkdir(mode=0o700, parents=True, exist_ok=True)
            environments.create()
            self._images.create(user)
        paths: list[tuple[Path | str, str]] = [
            *((path, READ) for path in (*_software(), *settings.software_folders, str(self._file))),
            *((path, HIDDEN) for path in _homes()),
            *((path, FRESH) for path in sandbox.OPEN_TO_ALL),
            *((path, SHARED) for path in settings.shared_folders),
            *((path, HIDDEN) for path in self._secrets()),
            *([(settings.backup_dir, sandbox.HIDDEN_AFAR)] if settings.backup_dir else []),
            *((path, READ) for path in (self._root / "code", trees, own / "given")),
            *(
                (path, READ)
                for path in (runtime_directory(self._root), environments.given, self._images.roots_of(user))
            ),
            *((path, OWN) for path in (own / "work", own / "home", environments.own)),
        ]
        variables = account_variables()
        variables |= {sandbox.DIRECTORY: f"{own}/work", "HOME": f"{own}/home", "TMPDIR": f"{own}/work/tmp"}
        # Never that of an earlier sandbox, whose tasks may have put links in the place of mount points.
        variables[FRESH_DIRECTORY] = f"{own}/fresh/{secrets.token_hex(4)}"
        python = [sys.executable, "-I", "-S"]
        wanted = sandbox.SandboxRequest(
            user,
            settings.run_as == "person",
            [(os.path.abspath(os.path.expanduser(path)), access) for path, access in paths],
            [*python, MONITOR_PROGRAM, str(settings.output_limit_bytes)],
            {**inherited_variables(), **variables},
        )
        argv = [os.fsencode(word) for word in (*python, sandbox.__file__, json.dumps(wanted))]
        extra = {os.fsencode(name): os.fsencode(value) for name, value in inherited_variables().items()}
        with contextlib.suppress(OSError):
            (own / "log").unlink()
        return SpawnRequest(key, argv, _NO_ENVIRONMENT, extra, "", ("", f">{own}/log"), SANDBOX, has_descriptor=True)

    def last_words(self, user: str) -> str:
        """Returns why a user's sandbox has not started."""
        return tail(self._root / "people" / user / "log").strip().rpartition("\n")[2] or "its sandbox did not answer"

    def _secrets(self) -> list[Path | str]:
        """Returns what stays hidden even inside a shared directory."""
        config = self._config
        found: list[Path | str] = [self._root, secrets_folder(self._file, config), contexts_directory()]
        # /run/user is hidden as a whole, since the account's directory there appears only at a login.
        found += ["~/.ssh", "~/.local/state/depalma", "/run/user", "/run/screen"]
        found += [os.environ.get(name, "") for name in ("DEPALMA_TOKEN_FILE", "SSH_AUTH_SOCK", "XDG_RUNTIME_DIR")]
        found += [master.dir for master in config.masters] + [host.dir for host in config.hosts]
        if is_local_cluster(config):
            found.append(self._file.parent)  # masters and agents may be added there at any time
        return [path for path in found if path]


def is_local_cluster(config: ClusterConfig) -> bool:
    """Returns whether a cluster is one of `depalmactl dev` or `LocalCluster`."""
    return config.cluster == "local" and all(master.host == "127.0.0.1" for master in config.masters)


def _homes() -> list[str]:
    """Returns the account's home. It is hidden, since whoever writes there can run code as the account."""
    try:
        return ["~", pwd.getpwuid(os.getuid()).pw_dir]
    except KeyError:
        return ["~"]


def _software() -> list[str]:
    """Returns the directories of the agent's Python, its packages and its programs."""
    python = os.path.dirname(os.path.dirname(getattr(sys, "_base_executable", sys.executable)))
    packages = sys.path if sys.flags.safe_path else sys.path[1:]  # the first is merely where the agent was started
    programs = [directory for name in ("PATH", "LD_LIBRARY_PATH") for directory in os.environ.get(name, "").split(":")]
    found = [sys.prefix, sys.base_prefix, python, uv_pythons(), os.path.dirname(depalma.__file__), *packages, *programs]
    for above, name in (os.path.split(directory.rstrip("/")) for directory in programs):
        if name in ("shims", "condabin"):  # pyenv and conda: the programs themselves are elsewhere in there
            found.append(above)
        elif name == "bin":  # not all that is beside it: ~/.local and ~/.cargo also have keys
            found += [os.path.join(above, part) for part in ("lib", "lib64", "libexec", "pyvenv.cfg")]
    return [path for path in found if os.path.isabs(path)]


def keys_in_reach(config: ClusterConfig, file: Path) -> list[str]:
    """Returns the names of the keys and tokens that this account can read in the usual places (blocks).

    An agent does not need them, and whoever gets out of a sandbox has them too.
    """
    names = ["token", "raft.secret", CA_KEY_FILE, HOSTS_KEY_FILE, *(member_file(m.id) for m in config.masters)]
    home = glob.escape(os.path.expanduser("~"))
    directories = [secrets_folder(file, config), *glob.glob(f"{home}/.local/state/depalma/clusters/*/master-*/secrets")]
    found = [name for name in names if any(os.access(f"{directory}/{name}", os.R_OK) for directory in directories)]
    found += [name for name in ("DEPALMA_TOKEN", "DEPALMA_TOKEN_FILE") if os.environ.get(name)]
    if b"token" in read(f"{contexts_directory()}/config.yaml"):
        found.append("depalmactl-context")
    if any(not path.endswith(".pub") for path in glob.glob(f"{home}/.ssh/id_*")):
        found.append("ssh-key")
    return found
