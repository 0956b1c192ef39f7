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
UNKEPT_NOTE = "unkept"  #: with a number from 0 on: a path below that which is temporary, or is not the task's work
PROJECT_NOTE = "project"  #: where in the scratch directory the tasks of its project start, unless that is the top
HOME_NOTE = "home"  #: the home directory of a command, unless that is a temporary place
HINT_NOTE = "hint"  #: what the task is told if it fails

#: In the image: all that Depalma adds.
OWN_DIRECTORY = "/.depalma"
#: In the image: the script by which an entry point starts a shell line, and the file with the id of that process.
STARTER, STARTED = f"{OWN_DIRECTORY}/command", f"{OWN_DIRECTORY}/started"
#: In the image: directories of the host for a Slurm script, at `outside_prefix` of model/software/images.py.
OUTSIDE = f"{OWN_DIRECTORY}/outside"
