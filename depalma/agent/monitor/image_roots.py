"""What the monitor knows of tasks that run in a container image (agent/images/launcher.py)."""

#: A process that is started with this variable enters an image.
LAUNCH = "DEPALMA_IMAGE_LAUNCH"
#: What it writes to its root lies beside its scratch directory, under the same name with this ending.
ROOT_SUFFIX = ".root"

# The entries of that directory. The launcher's notes are links, because a link appears together with its contents.
LOWER = "lower"  #: the files of the image
UPPER = "upper"  #: what the task has written
PID_NOTE = "pid"  #: the id of the task's first process
KEPT_NOTE = "kept"  #: the directory of the image whose new and changed files are kept
LINKED_NOTE = "linked"  #: the directory of the task that has got links to the entries of that directory
PROJECT_NOTE = "project"  #: where in the scratch directory the tasks of its project start, unless that is the top
WORKDIR_NOTE = "workdir"  #: the working directory of the image, wherever the task starts
ENTERED_NOTE = "entered"  #: the absolute paths to which its entry point may change, separated by blanks
HOME_NOTE = "home"  #: the home directory of the task
#: The time of change that tells the launcher's mount points from a task's empty directories. Archives often use 0.
MOUNT_POINT_TIME = 86_399
#: The most entries of a directory that the launcher links, and that are searched for dropped files.
MAX_ENTRIES = 2000

#: In the image: all that Depalma adds.
OWN_DIRECTORY = "/.depalma"
#: In the image: the script by which an entry point starts a shell line, and the file with the id of that process.
STARTER, STARTED = f"{OWN_DIRECTORY}/start", f"{OWN_DIRECTORY}/started"
#: In the image: directories of the host for a Slurm script, at `outside_prefix` of model/images.py.
OUTSIDE = f"{OWN_DIRECTORY}/outside"
#: The top directories of an image that hold its system.
SYSTEM_DIRECTORIES = frozenset({
    ".depalma", "bin", "boot", "dev", "etc", "lib", "lib32", "lib64", "proc", "run", "sbin", "sys", "tmp", "usr", "var",
})  # fmt: skip
#: If an image's working directory is its root, these are neither linked nor kept.
NOT_OF_APPLICATION = SYSTEM_DIRECTORIES | {"home", "root"}
