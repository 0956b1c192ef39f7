"""Feature levels: what the masters and agents of a release understand. [pure]

Release 0.N has level N. A patch release adds nothing that another process has to understand.
"""

from __future__ import annotations

import re
from functools import lru_cache

from depalma.model.characters import ascii_int

LEVEL_0_1 = 1
LEVEL_0_2 = 2
LEVEL_0_4 = 4
LEVEL_0_5 = 5
LEVEL_0_6 = 6
#: The level of this release.
CURRENT_LEVEL = LEVEL_0_6
#: The version that 0.1, 0.2 and 0.3 all report. They can be told apart only by what else they send.
UNNUMBERED = "0.1.0"

_LEVELS_PER_MAJOR = 100


class Capability:
    """The level that brought each thing which an older master or agent would not understand.

    Code compares the level of the cluster or of a host with one of these names, never with a release.
    """

    ATTACHMENTS = LEVEL_0_2  #: user code and large data travel beside a call
    HOST_REVOCATION = LEVEL_0_2
    INSTALLED_MODULES = LEVEL_0_2  #: an agent says which modules it can import
    MAIL = LEVEL_0_2
    NESTED_TASKS = LEVEL_0_2  #: a task that waits for its own jobs lends them its slots
    RETRY_OF_DEPENDENTS = LEVEL_0_2
    TASK_CANCELLATION = LEVEL_0_2  #: single tasks of a job can be cancelled
    USERS = LEVEL_0_2

    ATTEMPT_LEASES = LEVEL_0_4  #: each attempt has a lease of its own, and a command can outlive its agent
    BLOB_PERMISSIONS = LEVEL_0_4  #: knowing a digest is not enough to read a blob
    CANCELLATION_IN_BATCHES = LEVEL_0_4  #: waiting tasks that are cancelled together share their records
    CHECKPOINTS = LEVEL_0_4
    CHUNKED_BLOBS = LEVEL_0_4
    COPIES_ON_HOSTS = LEVEL_0_4  #: hosts hold the blobs for which the masters have no room
    DATA_SETS = LEVEL_0_4
    GPU_CARDS = LEVEL_0_4  #: a host reports each of its cards, not only their number
    JOB_CHANGES = LEVEL_0_4  #: `set` and `retry` change the limits and resources of a job
    KEPT_WORKERS = LEVEL_0_4
    PROGRESS = LEVEL_0_4
    PROJECTS = LEVEL_0_4
    RECORDED_LEVEL = LEVEL_0_4  #: the feature level is part of the replicated state
    RESULTS_AS_INPUTS = LEVEL_0_4  #: a task takes the result or the output files of another
    RETRY_OF_CANCELLED = LEVEL_0_4
    SEVERAL_HOSTS = LEVEL_0_4
    SIGNALS = LEVEL_0_4
    STREAMS = LEVEL_0_4  #: resumable streams into a task, for shells and ports
    TERMINALS = LEVEL_0_4
    USER_AGENT = LEVEL_0_4  #: a client sends this header, which is all that masters learn about its release

    BUILD_SETTINGS = LEVEL_0_5  #: an environment says how its packages are built from source
    CARD_TRAITS = LEVEL_0_5  #: a card has its index for CUDA, and may be a MIG instance or in exclusive mode
    DATA_PATHS = LEVEL_0_5  #: a job says where its tasks find a data set
    JOB_FILES = LEVEL_0_5  #: hosts pack the files of a job, also unnamed ones, for other jobs and for data sets
    FREEING = LEVEL_0_5  #: masters and hosts say which blobs are in use, so that the others can be deleted at once
    LIVE_FILES = LEVEL_0_5  #: a host hands out the files of a running attempt
    JOB_REMOVAL = LEVEL_0_5  #: `rm` frees the files, results and checkpoints of a job
    SHARED_PORTS = LEVEL_0_5  #: other users reach the declared ports of a job, and no others
    STORAGE_QUOTAS = LEVEL_0_5  #: quotas limit stored bytes, and hosts report their budgets and the files of users
    CHECKPOINT_ORIGINS = LEVEL_0_5  #: the state notes which attempt has left a version at its exit
    INHERITED_CHECKPOINTS = LEVEL_0_5  #: a job starts from the checkpoint of another
    PAUSES = LEVEL_0_5  #: a new job records for how long it has only waited for retries
    COMPACT_FILES = LEVEL_0_5  #: data sets and checkpoints omit holes, and the contents of further hard links
    HASH_WITHOUT_WORDING = LEVEL_0_5  #: the state's hash covers the code of a refusal, but not its message
    SETTLED_GPU_HIDING = LEVEL_0_5  #: all masters take the leader's default of `hide_gpus` when the level rises
    IDLE_GANGS = LEVEL_0_5  #: the leader tells each member of a gang for how long all members have been idle
    TASK_WARNINGS = LEVEL_0_5  #: the record of a task has its warnings
    FAULTS = LEVEL_0_5  #: reports name their cause in a field, and a task that keeps coming back ends
    UNMET_NEEDS = LEVEL_0_5  #: what was cancelled because of other work names that work in a field
    FRESH_ENVIRONMENTS = LEVEL_0_5  #: a new agent has no environments until it has listed them
    IMAGES = LEVEL_0_5  #: a job runs in a container image, which hosts look up, install and pass on
    HUB_DATA = LEVEL_0_5  #: the data of a job may be a pinned repository of the Hugging Face Hub
    DIRECT_TRANSFERS = LEVEL_0_5  #: a host lets clients read and write chunks with a ticket of the leader

    RECENT_CHARACTERS = LEVEL_0_6  #: images and cards may have characters that Python 3.11 does not know
    DRIVER_FACTS = LEVEL_0_6  #: a card has the version of its driver, which an image may require
    ENTRY_POINTS = LEVEL_0_6  #: a job replaces the entry point of its image
    TASK_FILES = LEVEL_0_6  #: a job takes the files of single tasks, or of a job that need not succeed
    LASTING_RESULTS = LEVEL_0_6  #: age alone deletes no result, and `--keep` exempts a job
    GANG_FILES = LEVEL_0_6  #: a member of a gang reports the outputs that it lacks, and checkpoint files that are lost
    CHECKPOINT_WARNINGS = LEVEL_0_6  #: the warnings about a commit outlast its attempt
    STORAGE_HOLDS = LEVEL_0_6  #: a task that waits for room takes no resources, and a quota keeps tasks in the queue
    TASK_COPIES = LEVEL_0_6  #: `--like` takes a single task
    JOB_LOGINS = LEVEL_0_6  #: a job remembers the login that has submitted it for another user
    COMMIT_NOTES = LEVEL_0_6  #: hosts note committed checkpoints, and a restored cluster adopts them
    JOB_CODE = LEVEL_0_6  #: GET /v1/jobs/{job}/code sends the snapshot, script and lock of a job
    ARCHIVED_CURVES = LEVEL_0_6  #: masters keep thinned curves, exchange them, and put them into backups
    RANKING = LEVEL_0_6  #: GET /v1/ranking compares the tasks of several jobs
    MASTERS_CATCH_UP = LEVEL_0_6  #: hosts hold a new large blob first, and masters fetch it from them later
    ORDERLY_WORKER_ENDS = LEVEL_0_6  #: the workers of an executor or a map exit with it, as Python programs do
    HUB_PARTS = LEVEL_0_6  #: an address on the hub may end with a pattern, and may have `%2F` in its revision


@lru_cache(maxsize=64)
def level_of_release(version: str) -> int:
    """Returns the level of a version such as `0.4.1`, and the lowest level for a text that is no version."""
    match = re.match(r"([0-9]{1,3})\.([0-9]{1,2})", version)
    if match is None:
        return LEVEL_0_1
    return max(LEVEL_0_1, ascii_int(match[1]) * _LEVELS_PER_MAJOR + ascii_int(match[2]))


def release_of_level(level: int) -> str:
    """Returns the first release that has a level, such as `0.4`."""
    major, minor = divmod(level, _LEVELS_PER_MAJOR)
    return f"{major}.{minor}"
