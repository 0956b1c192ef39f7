"""What the monitor knows of tasks that run in a container image (agent/images/launcher.py)."""

#: A process that is started with this variable enters an image.
LAUNCH = "DEPALMA_IMAGE_LAUNCH"
#: What it writes to its root lies beside its scratch directory, under the same name with this ending.
ROOT_SUFFIX = ".root"
