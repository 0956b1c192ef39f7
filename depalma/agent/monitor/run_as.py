"""The root helper: `depalma-run-as USER REQUEST` starts one process under a user's account, and kills it.

An agent calls it by `sudo`. It trusts the agent with the accounts in `ACCOUNTS`, and with nothing else: paths of the
request are followed with the agent's permissions, in a mount namespace that only the new process has. That process is
the first of a process namespace, so its death is that of everything that it has started. Standard library only.
"""

from __future__ import annotations

import json
import os
import pwd
import signal
import sys

from depalma.agent.monitor import lifeline, namespaces

PROGRAM = "/usr/local/libexec/depalma-run-as"
#: A line for each user: `USER`, or `USER ACCOUNT` if the names differ.
ACCOUNTS = "/etc/depalma/accounts"
_FIRST_UID, _NOBODY = 1000, 65534


class Refused(Exception):
    """Nothing is started; the words are for the user."""


def account_name(listing: str, user: str) -> str:
    """Returns the account that the text of `ACCOUNTS` gives a user. Errors: Refused."""
    lines = [words for line in listing.split("\n") if (words := line.partition("#")[0].split())[:1] == [user]]
    if not lines:
        raise Refused(f"{user} is not in {ACCOUNTS}; root on this host can add the name")
    if len(lines) > 1 or len(lines[0]) > 2:
        raise Refused(f"{ACCOUNTS} must have one line for {user}: USER, or USER ACCOUNT")
    return lines[0][-1]


def _account_of(user: str, agent_uid: int) -> pwd.struct_passwd:
    """Returns the account for a user's tasks. It must be listed by root, and not be the system's or the agent's."""
    for path in (os.path.dirname(ACCOUNTS), ACCOUNTS):
        found = os.lstat(path)
        if found.st_uid != 0 or found.st_mode & 0o022:
            raise Refused(f"{path} must belong to root, be no link, and be writable by nobody else")
    with open(ACCOUNTS, encoding="utf-8") as file:
        name = account_name(file.read(), user)
    try:
        account = pwd.getpwnam(name)
    except KeyError:
        raise Refused(f"this host has no account {name}; correct {ACCOUNTS}") from None
    is_system = account.pw_uid < _FIRST_UID or account.pw_uid == _NOBODY or 0 in os.getgrouplist(name, account.pw_gid)
    if is_system or account.pw_uid == agent_uid:
        raise Refused(f"{name} is an account of the system or of the agent; correct {ACCOUNTS}")
    return account


def _id_map(uids: tuple[int, int], gids: tuple[int, int]) -> int:
    """Returns the descriptor of a user namespace that maps the agent's ids to the user's.

    Only a process can create a namespace, so a child does that and is then killed.
    """
    child = os.fork()
    if child == 0:
        try:
            namespaces.call("unshare", namespaces.NEW_USERS)
        finally:
            os.kill(os.getpid(), signal.SIGSTOP)
            os._exit(0)
    try:
        os.waitpid(child, os.WUNTRACED)
        namespaces.map_ids(str(child), uids, gids)
        return os.open(f"/proc/{child}/ns/user", os.O_RDONLY)
    finally:
        os.kill(child, signal.SIGKILL)
        os.waitpid(child, 0)


def _run(user: str, request: str) -> int:
    """Runs the agent's request under the user's account, in new namespaces. Returns the helper's exit code."""
    agent_uid, agent_gid = int(os.environ["SUDO_UID"]), int(os.environ["SUDO_GID"])
    account = _account_of(user, agent_uid)
    name, uid, gid = account.pw_name, account.pw_uid, account.pw_gid
    groups = os.getgrouplist(name, gid)
    view, argv, environment = json.loads(request)
    environment.update(HOME=account.pw_dir, USER=name, LOGNAME=name, SHELL=account.pw_shell)
    id_map = _id_map((agent_uid, uid), (agent_gid, gid))

    def confine() -> None:
        os.initgroups(os.environ["SUDO_USER"], agent_gid)
        namespaces.call("setfsgid", agent_gid)
        namespaces.call("setfsuid", agent_uid)  # this drops root's permissions to files, and keeps that to mount
        namespaces.enter_view(view, id_map, environment.pop(namespaces.FRESH_DIRECTORY, ""))
        os.setgroups(groups)
        os.setresgid(gid, gid, gid)
        os.setresuid(uid, uid, uid)
        os.umask(0o077)

    namespaces.call("unshare", namespaces.NEW_PROCESSES)
    return lifeline.run(confine, argv, environment)


def main() -> None:
    """Entry. Standard input is the lifeline; standard output and error are the new process's."""
    if len(sys.argv) != 3 or os.geteuid() != 0 or "SUDO_UID" not in os.environ:
        sys.exit("depalma-run-as is started by an agent, through sudo")
    try:
        sys.exit(_run(sys.argv[1], sys.argv[2]))
    except (Refused, OSError, ValueError) as error:
        sys.exit(str(error))
