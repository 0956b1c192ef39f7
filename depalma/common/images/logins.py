"""Finds the login for a registry where `podman login` and `docker login` have left it (containers-auth.json(5))."""

from __future__ import annotations

import base64
import os
import shlex
import subprocess
from codecs import BOM_UTF8
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import msgspec
from msgspec import Struct

from depalma.common.images.errors import ImageError
from depalma.common.images.references import DOCKER_HUB, Reference, canonical_registry

#: With this as its user, the secret of a login is an OAuth refresh token.
TOKEN_USER = "<token>"
_DOCKER_HUB_KEY = "https://index.docker.io/v1/"
#: `docker login` through a browser stores its OAuth tokens beside the login. The registry accepts neither.
_BROWSER_TOKEN_KEYS = (f"{_DOCKER_HUB_KEY}access-token", f"{_DOCKER_HUB_KEY}refresh-token")
_HELPER_S = 60.0
#: By Docker's protocol, a helper that works but has no login for a registry fails with these words.
_NO_LOGIN = b"credentials not found"


class Login(NamedTuple):
    """What a registry asks for."""

    user: str
    secret: str

    def __repr__(self) -> str:
        """Leaves the secret out."""
        return f"Login({self.user!r})"

    @property
    def header(self) -> str:
        """The value of `Authorization` for HTTP's basic scheme."""
        return "Basic " + base64.b64encode(f"{self.user}:{self.secret}".encode()).decode()


class _Entry(Struct):
    auth: str | None = None
    username: str | None = None
    password: str | None = None
    identitytoken: str | None = None


class _LoginFile(Struct, rename="camel"):
    auths: dict[str, _Entry] | None = None
    cred_helpers: dict[str, str] | None = None
    creds_store: str | None = None


class _HelperAnswer(Struct, rename="pascal"):
    username: str
    secret: str


def find_login(reference: Reference, note: Callable[[str], None] = lambda _: None) -> Login | None:
    """Returns the first login for an image. Errors: ImageError if a file is damaged.

    A credential helper that fails is no error, since public images need no login. `note` gets the clauses that may
    explain a refusal: on such a helper, and on a login of Podman, which hides one of Docker.
    """
    *of_podman, of_docker = _login_files()
    for path in (*of_podman, of_docker):
        try:
            file = msgspec.json.decode(path.read_bytes().removeprefix(BOM_UTF8).strip() or b"{}", type=_LoginFile)
            login = _from_helper(file, reference.registry, note)
            login = login or _from_entries(file.auths or {}, reference)
        except OSError:
            continue
        except (ValueError, msgspec.DecodeError):  # The error itself might quote a password.
            raise ImageError(f"{path} is damaged; log in to {reference.registry} again") from None
        if login is not None:
            if path in of_podman:
                note(f"the login is that of {path}, which comes before Docker's")
            return login
    return None


def _login_files() -> list[Path]:
    """Returns the files in which Podman and Docker keep logins, in the order in which they are searched."""
    get = os.environ.get
    of_session = f"/run/containers/{os.getuid()}" if os.name == "posix" else "~/.config/containers"
    if runtime := get("XDG_RUNTIME_DIR"):
        of_session = f"{runtime}/containers"
    paths = (
        get("REGISTRY_AUTH_FILE") or f"{of_session}/auth.json",
        f"{get('XDG_CONFIG_HOME') or '~/.config'}/containers/auth.json",
        f"{get('DOCKER_CONFIG') or '~/.docker'}/config.json",
    )
    return [Path(os.path.expanduser(path)) for path in paths]


def _docker_key(registry: str) -> str:
    """Returns the key under which Docker stores the login for a registry."""
    return _DOCKER_HUB_KEY if registry == DOCKER_HUB else registry


def _scope_of(key: str) -> str:
    """Returns the registry, or the path within one, to which a key of a login file applies.

    Docker's keys may be URLs, which stand for their registry. Podman's may name a part of a registry.
    """
    return canonical_registry(key.split("/")[2] if "://" in key else key.rstrip("/"))


def _from_helper(file: _LoginFile, registry: str, note_failure: Callable[[str], None]) -> Login | None:
    """Returns the login from the credential helper that a login file names for a registry; None if it has none."""
    server = _docker_key(registry)
    helpers = file.cred_helpers or {}
    helper = helpers.get(registry, helpers.get(server, file.creds_store))  # As in Docker, an empty one means the file.
    if not helper:
        return None
    command = [f"docker-credential-{helper}", "get"]
    try:
        done = subprocess.run(command, input=server.encode(), capture_output=True, timeout=_HELPER_S, check=True)
        answer = msgspec.json.decode(done.stdout, type=_HelperAnswer)
    except (OSError, subprocess.SubprocessError, msgspec.DecodeError) as error:
        if cause := _cause_of(error, f"echo {shlex.quote(server)} | {shlex.join(command)}"):
            note_failure(f"the credential helper {command[0]} {cause}")
        return None
    return Login(answer.username, answer.secret) if answer.secret else None


def _cause_of(error: Exception, shell_line: str) -> str:
    """Returns how a helper has failed; empty if it merely has no login.

    Its output may hold a secret, so none of it is quoted.
    """
    if isinstance(error, FileNotFoundError):
        return "is not on PATH"
    if isinstance(error, OSError):
        return f"cannot be started: {error.strerror}"
    if isinstance(error, subprocess.TimeoutExpired):
        return f"does not answer within {_HELPER_S:.0f} seconds"
    if not isinstance(error, subprocess.CalledProcessError):
        return "gives an answer that is no login"
    if _NO_LOGIN in error.stdout + error.stderr:
        return ""
    ending = f"exits with {error.returncode}" if error.returncode > 0 else f"is killed by signal {-error.returncode}"
    return f"{ending} (`{shell_line}` shows why)"


def _from_entries(entries: dict[str, _Entry], reference: Reference) -> Login | None:
    """Returns the login that a file stores under the most specific key which covers an image; None if none does."""
    image = f"{reference.registry}/{reference.repository}/"
    keys = [key for key in entries if key not in _BROWSER_TOKEN_KEYS and image.startswith(f"{_scope_of(key)}/")]
    # As in Podman, the narrowest scope wins. As in Docker, the exact key wins over other spellings of the registry.
    keys.sort(key=lambda key: (-len(_scope_of(key)), key != _docker_key(reference.registry), key))
    for key in keys:
        entry = entries[key]
        if entry.identitytoken:
            return Login(TOKEN_USER, entry.identitytoken)
        if entry.auth:
            user, _, password = base64.b64decode(entry.auth).decode().partition(":")
            return Login(user, password)
        if entry.password:
            return Login(entry.username or "", entry.password)
    return None
