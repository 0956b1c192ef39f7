"""Reads options as Slurm's commands do: `-n4`, `-hu ann`, `--time 5`, `--nice`, and any unique abbreviation. [pure]"""

from __future__ import annotations

import posixpath
import re
from collections import deque
from collections.abc import Mapping, Sequence
from difflib import get_close_matches

#: The release whose manual the commands follow; tools read it from --version.
SLURM_RELEASE = "22.05.8"
_EXPORT_ENTRY = re.compile(r"""(?:"[^"]*"|'[^']*'|[^,])+""")
_QUOTED_ENTRY = re.compile(r"""(?s)^(["'])(.*)\1$""")
_WORDS_FOR_NO = re.compile(r"(?i)[-+]?0+|no?|f(alse)?|off")


class UnknownOption(ValueError):
    """An option that the command does not have."""


class OptionTable:
    """The options of a command, written as `t:time=` (takes a value), `nice?` (may have one) and `H:hold`.

    An option that is given again replaces its value, except that the lists of one like `j:jobs+` add up.
    An `is_open` table also takes any other `--name=value`, such as the options of a site's plugins.
    `variables` are those that stand for options, written as `SQUEUE_NAMES=name`.
    `aliases` are options that are read as others, written as `users=user`.
    """

    def __init__(self, table: str, *, variables: str = "", aliases: str = "", is_open: bool = False) -> None:
        self._is_open = is_open
        self.variables = dict(entry.split("=") for entry in variables.split())
        self._aliases = dict(entry.split("=") for entry in aliases.split())
        self._kinds: dict[str, str] = {}
        self._letters: dict[str, str] = {}
        for entry in table.split():
            letter, _, word = entry.rpartition(":")
            name = word.rstrip("=?+")
            self._kinds[name] = word[len(name) :]
            self._letters[letter] = name

    def __str__(self) -> str:
        return ", ".join(f"--{name}" for name in self.names())

    def names(self) -> list[str]:
        """Returns the long names of all options."""
        return sorted(self._kinds)

    def in_environment(self, environ: Mapping[str, str]) -> dict[str, str]:
        """Returns the options that variables set. Errors: ValueError."""
        options = {}
        for variable, name in self.variables.items():
            is_bare = self._kinds[name] == "?" and environ.get(variable) == ""
            if is_bare or (self._kinds[name] and environ.get(variable)):
                options[name] = environ[variable]
            elif not self._kinds[name] and variable in environ:
                value = environ[variable]
                if _sets_flag(variable, value):
                    options[name] = ""
                elif variable.startswith("SBATCH_") and not _WORDS_FOR_NO.fullmatch(value):
                    raise ValueError(f"{variable}={value}: Slurm would ignore this value; write 1 or 0")
        return options

    def with_letters(self) -> str:
        """Returns the options that also have a letter, as a list for the help."""
        return ", ".join(sorted(f"--{name}" for letter, name in self._letters.items() if letter))

    def parse(self, words: Sequence[str], *, anywhere: bool = False) -> tuple[dict[str, str], list[str]]:
        """Returns the values by long name, and the other words. Errors: ValueError.

        The first word that is no option ends the options, unless they may stand `anywhere`.
        """
        found: dict[str, str] = {}
        rest, others = deque(words), []
        while rest and (word := rest.popleft()) != "--":
            if word.startswith("--"):
                given, equals, value = word[2:].partition("=")
                if equals and self._is_open and not any(name.startswith(given) for name in self._kinds):
                    found[given] = value
                    continue
                name = self._long_name(given)
                if equals and not self._kinds[name]:
                    raise ValueError(f"--{name} takes no value")
                self._store(found, name, value if equals else self._next_value(name, rest))
            elif word.startswith("-") and word != "-":
                if word[1] not in self._letters:
                    raise UnknownOption(f"{word[:2]}: no such option")
                name, value = self._letters[word[1]], word[2:]
                if value and not self._kinds[name]:
                    rest.appendleft(f"-{value}")
                    value = ""
                self._store(found, name, value or self._next_value(name, rest))
            else:
                others.append(word)
                if not anywhere:
                    break
        return found, [*others, *rest]

    def _store(self, found: dict[str, str], name: str, value: str) -> None:
        """Records an option's value in `found`.

        It replaces an earlier one, or is appended for a list option (kind `+`).
        """
        name = self._aliases.get(name, name)
        adds_up = self._kinds[name] == "+" and name in found
        earlier = found.pop(name, "")  # The option moves to the end, since the later of two rivals counts.
        found[name] = f"{earlier},{value}" if adds_up else value

    def _long_name(self, given: str) -> str:
        """Returns the option that a name or a unique abbreviation means. Errors: ValueError."""
        names = [given] if given in self._kinds else [name for name in self._kinds if name.startswith(given)]
        if len(names) == 1:
            return names[0]
        if near := names or get_close_matches(given, self._kinds, 1, 0.75):
            raise ValueError(f"--{given}: no such option (did you mean --{' or --'.join(near)}?)")
        raise UnknownOption(f"--{given}: no such option")

    def _next_value(self, name: str, rest: deque[str]) -> str:
        """Takes an option's value from the next word if it needs one. `--nice` also takes a number that follows."""
        if self._kinds[name] in ("=", "+") and not rest:
            raise ValueError(f"--{name}: a value is missing")
        follows = self._kinds[name] in ("=", "+") or (name == "nice" and rest and rest[0].lstrip("-").isdecimal())
        return rest.popleft() if follows else ""


def _sets_flag(variable: str, value: str) -> bool:
    """Returns whether a variable sets its option without a value. Slurm's commands have three rules for that."""
    if variable.startswith("SQUEUE_"):
        return True
    if variable.startswith("SCANCEL_"):
        return value.lower() in ("t", "true")
    is_nonzero_number = re.fullmatch(r"[-+]?0*[1-9][0-9]*", value) is not None
    return is_nonzero_number or value.lower() in ("", "yes")


STREAM_OPTIONS = ("input", "output", "error")


def streams_of_srun(options: Mapping[str, str], directory: str) -> dict[str, str]:
    """Returns the options for the files that `srun` opens in its own `directory`, whatever --chdir says.

    In Slurm, only files of single tasks or nodes are opened where the tasks run.
    """
    return {
        name: posixpath.join(directory.replace("%", "%%"), options[name])
        for name in options.keys() & STREAM_OPTIONS
        if is_file_of_srun(options[name]) and not re.search(r"^~?/|%[0-9]*[tnN]", options[name])
    }


def is_file_of_srun(value: str) -> bool:
    """Returns whether a value of srun's --input, --output or --error names a file, and not a choice of tasks."""
    return not re.fullmatch("(?i)all|none|[0-9]*", value)


def export_entries(text: str) -> list[str]:
    """Returns the parts of the value of --export. As in Slurm, quotes are removed only around a whole part."""
    return [_QUOTED_ENTRY.sub(r"\2", entry) for entry in _EXPORT_ENTRY.findall(text)]


def _names(table: str) -> list[str]:
    return [entry.rpartition(":")[2].rstrip("=?") for entry in table.split()]


#: The options that cannot change a result. They alone are accepted without effect (docs/slurm-differences.md).
_WITHOUT_EFFECT = """S:core-spec= cores-per-socket= hint= B:extra-node-info= gpu-bind= gres-flags= mem-bind=
    ntasks-per-core= ntasks-per-socket= sockets-per-node= thread-spec= threads-per-core= tres-bind= cpu-bind= cpu_bind=
    contiguous network= segment= spread-job switches= consolidate-segments spread-segments stepmgr
    cpu-freq= gpu-freq= power= delay-boot= acctg-freq= profile= extra= v:verbose
    reservation= time-min= tmp= s:oversubscribe k:no-kill? oom-kill-step? get-user-env? propagate? kill-on-invalid-dep=
    container-readonly no-container-mount-home no-container-remap-root"""
WITHOUT_EFFECT = frozenset(_names(_WITHOUT_EFFECT))
#: Options without a counterpart that can change a result, by their remedy.
_REFUSED = {
    "an image sees the job's directory and the cluster's shared_folders, under their own paths; keep the files there": (
        "container-mounts= container-mount-home"
    ),
    "each job gets a new copy of its image; build what it needs into the image": (
        "container-name= container-save= container-writable container-remap-root"
    ),
    "name an image with --container-image": "container= container-id= container-type=",
    "use the local directory $DEPALMA_SCRATCH": "bb= bbf=",
    "choose the hosts with --constraint, and the cluster with: depalmactl context use": "batch= cluster-constraint=",
    "ask for a port with #DEPALMA --port": "resv-ports?",
    "a job runs as its submitter, so submit it with that user's token": "uid= gid= mcs-label=",
    "leave it out": "reboot x11? resources=",
}
REFUSED = {name: f"it is not supported; {remedy}" for remedy, table in _REFUSED.items() for name in _names(table)}
_OF_JOBS = """A:account= b:begin= D:chdir= workdir= comment= C:constraint= cpus-per-gpu= c:cpus-per-task= deadline=
    d:dependency= e:error= x:exclude= exclusive? export= export-file= G:gpus= gpus-per-node= gpus-per-socket=
    gpus-per-task= gres= H:hold i:input= J:job-name= L:licenses= mail-type+ mail-user= mem=
    mem-per-cpu= mem-per-gpu= mincpus= nice? no-requeue F:nodefile= w:nodelist= N:nodes= n:ntasks= ntasks-per-gpu=
    ntasks-per-node= tasks-per-node= open-mode= o:output= O:overcommit p:partition= prefer= priority= q:qos= Q:quiet
    requeue? signal= test-only t:time= tres-per-task= use-min-nodes wckey= h:help usage V:version
    container-image= container-workdir= container-entrypoint no-container-entrypoint container-env= M:clusters=
    m:distribution= """ + " ".join((_WITHOUT_EFFECT, *_REFUSED.values()))
#: `SBATCH_JOB_NAME` stands for --job-name, and so on.
_NAMED_VARIABLES = """account acctg-freq batch clusters constraint container core-spec cpus-per-gpu delay-boot
    distribution error exclusive export get-user-env gpu-bind gpu-freq gpus gpus-per-node gpus-per-task gres gres-flags
    hint ignore-pbs input job-name mem-bind mem-per-cpu mem-per-gpu network no-kill no-requeue open-mode output
    overcommit partition power profile qos requeue reservation signal spread-job thread-spec threads-per-core wait
    wckey"""
SBATCH = OptionTable(
    f"{_OF_JOBS} a:array= ignore-pbs parsable W:wait wait-all-nodes= wrap=",
    variables="SLURM_CLUSTERS=clusters SBATCH_TIMELIMIT=time SBATCH_MEM_PER_NODE=mem SBATCH_ARRAY_INX=array "
    + " ".join(f"SBATCH_{name.upper().replace('-', '_')}={name}" for name in _NAMED_VARIABLES.split()),
)
_OF_SRUN = f"""{_OF_JOBS} pty l:label u:unbuffered exact overlap mpi= K:kill-on-bad-exit? E:preserve-env
    external-launcher X:disable-status quit-on-interrupt"""
SRUN = OptionTable(
    _OF_SRUN,
    variables="""SLURM_ACCOUNT=account SLURM_CONSTRAINT=constraint SLURM_DEPENDENCY=dependency SLURM_GPUS=gpus
    SLURM_EXCLUSIVE=exclusive SLURM_GPUS_PER_NODE=gpus-per-node SLURM_GPUS_PER_TASK=gpus-per-task SLURM_GRES=gres
    SLURM_JOB_NAME=job-name SLURM_MEM_PER_CPU=mem-per-cpu SLURM_MEM_PER_NODE=mem SLURM_JOB_NUM_NODES=nodes
    SLURM_NNODES=nodes SLURM_NPROCS=ntasks SLURM_NTASKS=ntasks
    SLURM_NTASKS_PER_NODE=ntasks-per-node SLURM_PARTITION=partition SLURM_QOS=qos SLURM_RESERVATION=reservation
    SLURM_TIMELIMIT=time SRUN_CPUS_PER_TASK=cpus-per-task SLURM_CLUSTERS=clusters SLURM_CPUS_PER_GPU=cpus-per-gpu
    SLURM_EXPORT_ENV=export SRUN_EXPORT_ENV=export SLURM_MEM_PER_GPU=mem-per-gpu SLURM_NTASKS_PER_GPU=ntasks-per-gpu
    SLURM_OVERCOMMIT=overcommit""",
)
#: `srun` within a job. It has to know even the options that it refuses, since `mpirun` may give any.
STEP = OptionTable(
    f"""{_OF_SRUN} export+ accel-bind= async bcast? bcast-exclude= compress? epilog= het-group= ignore-signals=
    I:immediate? interactive jobid= mem-update= mem_bind= msg-timeout= multi-prog Z:no-allocate parsable prolog=
    r:relative= runtime= send-libs? slurmd-debug= task-epilog= task-prolog= T:threads= treewidth= W:wait=
    wait-for-children whole""",
    # The variables that describe the job or an outer step are read where they are needed (steps/request.py).
    variables="""SLURM_IMMEDIATE=immediate SLURM_KILL_BAD_EXIT=kill-on-bad-exit SLURM_LABELIO=label SLURM_WAIT=wait
    SLURM_STDERRMODE=error SLURM_STDINMODE=input SLURM_STDOUTMODE=output SLURM_UNBUFFEREDIO=unbuffered
    SRUN_CPUS_PER_TASK=cpus-per-task SLURM_EXPORT_ENV=export SRUN_EXPORT_ENV=export""",
    is_open=True,
)
