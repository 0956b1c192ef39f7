"""What a job says about the paths from which it was submitted, and about its Slurm script. [pure]"""

from __future__ import annotations

from msgspec import Struct


class SubmitDirectory(Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """The directory of a submission as its client saw it, so that a host can tell whether it has the same one."""

    path: str
    inode: int = 0
    changed_at: int = 0  #: its ctime, in whole seconds
    hosts: tuple[str, ...] = ()  #: the job runs only on these, since others do not share it; empty = on any
    #: Tasks adopt it if they run under the caller's `uid`. Under another, it could lock the caller out.
    umask: int | None = None
    uid: int = 0
    #: Whether a command runs there, or else in a scratch directory. The leader fills in None, except for the stored
    #: jobs of 0.6 and before, for which each host decides.
    is_shared: bool | None = None

    @property
    def identity(self) -> str:
        """`INODE:CTIME`, as the monitor and the launcher of images take it."""
        return f"{self.inode}:{self.changed_at}"


class HostCwd(Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """If `path` is the `cwd` of a job with an image, the host's directory is preferred to the image's."""

    path: str
    is_required: bool = False  #: the task fails on a host that lacks the directory


class OutsideImage(Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """What the prologue of a Slurm script has to reach on the host, from inside its image."""

    directories: tuple[str, ...] = ()
    submit_directory: SubmitDirectory | None = None


class HostFile(Struct, frozen=True, forbid_unknown_fields=True):
    """The file of a stream of a Slurm script, which a task in an image opens on the host."""

    directory: str  #: to be mounted; the prologue makes any that are missing below it
    pattern: str  #: as an absolute path


class SlurmSignal(Struct, frozen=True, forbid_unknown_fields=True):
    """The value of Slurm's --signal."""

    is_for_script: bool  #: `B:`; otherwise it is for the steps
    name: str
    before_s: int


class SlurmArray(Struct, frozen=True, forbid_unknown_fields=True):
    """The bounds of an array, as the variables SLURM_ARRAY_TASK_… give them."""

    count: int
    first: int
    last: int
    step: int


class SlurmScript(Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """Where the file of a job's Slurm script was, and those of its options that no other field of the job holds."""

    #: Below `submit_dir` it is relative, since a host may replace that. It is empty if the script was no file.
    path: str = ""
    submit_dir: str = ""
    #: The variables of the job that came from its submitter's shell without being named. A copy may replace them.
    exported: tuple[str, ...] = ()

    # The host makes the script's prologue of the rest. A script among the job's inputs has its prologue there.
    options: dict[str, str] = {}  #: as `sbatch` names them (model/submission/slurm_scripts.py)
    nodes: int = 1
    tasks: int = 1  #: Slurm's, on all nodes together
    cpus_per_task: int = 1
    cpus: int = 1  #: what the options ask of each node; the job's own `cpus` may overrule that
    gpus: int = 0  #: likewise
    memory_per_cpu_bytes: int = 0
    memory_per_gpu_bytes: int = 0
    signal: SlurmSignal | None = None
    part_of: SlurmArray | None = None  #: in the copy of some tasks of an array
    host_files: dict[str, HostFile] = {}  #: by the option of the stream
    login: str = ""  #: the submitter's account, under which the script has the `umask`
    umask: int | None = None
    limits: dict[str, str] = {}  #: the submitter's, by the option of `ulimit`
