"""Gives a checkpoint the same absolute path in every attempt of its task. Standard library only.

Programs note such paths, for example that of their best model, but the real one has the agent's directory and the
number of a slot in it. A sandbox made of namespaces has a /dev/shm of its own: the one place that has the same name on
every host and that no other user can reach. There each task gets a link to its scratch directory. The links go with
the sandbox, not with the task, since a kept worker may go on using the path that its first task has seen.
"""

from __future__ import annotations

import contextlib
import os

from depalma.agent.monitor.image_roots import OWN_DIRECTORY

TOP = "/dev/shm/depalma-tasks"
DIRECTORY = f"{TOP}/scratch"
#: In an image, `TOP` is read-only, so that `rm -rf /dev/shm/*` leaves the links. Workers make theirs by this path.
WRITABLE_IN_IMAGE = f"{OWN_DIRECTORY}/scratch-links"
#: This variable is set for all processes of a sandbox that has the directory.
HAS_LINKS = "DEPALMA_SCRATCH_LINKS"
_CHECKPOINT = b"DEPALMA_CHECKPOINT"


def stable_path(path: str, scratch: str, job: int, task: int) -> str:
    """Returns a path below a task's scratch directory by way of the task's link; as it is if there can be no link."""
    if HAS_LINKS not in os.environ or not path.startswith(f"{scratch}/"):
        return path
    name = f"{job}_{task}"
    link = f"{WRITABLE_IN_IMAGE if os.path.isdir(WRITABLE_IN_IMAGE) else DIRECTORY}/{name}"
    try:
        with contextlib.suppress(FileNotFoundError):
            if os.readlink(link) != scratch:  # An earlier attempt has run on another slot.
                os.unlink(link)
        with contextlib.suppress(FileExistsError):  # Another process of this attempt has made it.
            os.symlink(scratch, link)
    except OSError:  # Another task of the user has emptied or filled /dev/shm.
        return path
    return f"{DIRECTORY}/{name}{path.removeprefix(scratch)}"


def use_stable_checkpoint(environment: dict[bytes, bytes]) -> None:
    """Points DEPALMA_CHECKPOINT at a path that is the same in every attempt, so that paths a program saved stay valid.

    The path leads through a link to the task's scratch directory, which is made here if the sandbox has a place for
    such links. `environment` is that of a command, or of what a user runs inside a task.
    """
    if HAS_LINKS in os.environ and _CHECKPOINT in environment:
        # A task's index is its number, unless the indices of its array have gaps. It then has an id, `JOB.TASK`.
        task = environment.get(b"DEPALMA_TASK_ID", b"").partition(b".")[2] or environment.get(b"DEPALMA_TASK_INDEX")
        if task:
            path, scratch = os.fsdecode(environment[_CHECKPOINT]), os.fsdecode(environment[b"DEPALMA_SCRATCH"])
            job = int(environment[b"DEPALMA_JOB_ID"])
            environment[_CHECKPOINT] = os.fsencode(stable_path(path, scratch, job, int(task)))
