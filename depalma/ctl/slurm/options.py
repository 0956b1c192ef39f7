"""Reads options as Slurm's commands do: `-n4`, `-hu ann`, `--time 5`, `--nice`, and any unique abbreviation. [pure]"""

from __future__ import annotations

import posixpath
import re
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from difflib import get_close_matches

#: The release whose manual the commands follow; tools read it from --version.
SLURM_RELEASE = "22.05.8"
_EXPORT_ENTRY = re.compile(r"""(?:"[^"]*"|'[^']*'|[^,])+""")
#: An entry that is in quotes, or whose value is.
_QUOTED_ENTRY = re.compile(r"""(?s)^(?P<start>\w+=)?(?P<quote>["'])(?P<text>.*)(?P=quote)$""")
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
        """Returns the options that variables set."""
        options = {}
        for variable, name in self.variables.items():
            is_bare = self._kinds[name] == "?" and environ.get(variable) == ""
            if is_bare or (self._kinds[name] and environ.get(variable)):
                options[name] = environ[variable]
            elif not self._kinds[name] and variable in environ:
                value = environ[variable]
                if _sets_flag_in_slurm(variable, value) or _sets_flag_only_here(variable, value):
                    options[name] = ""
        return options

    def warnings_of_flags(self, environ: Mapping[str, str]) -> Iterator[str]:
        """Yields a sentence for each variable that sets a flag, although Slurm would ignore it."""
        for variable, name in self.variables.items():
            if not self._kinds[name] and variable in environ and _sets_flag_only_here(variable, environ[variable]):
                yield f"{variable}={environ[variable]} sets --{name}, but Slurm ignores that value; both take 1 and 0"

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


def _sets_flag_only_here(variable: str, value: str) -> bool:
    """Returns whether a value such as `true` sets a flag of `sbatch` here, although Slurm would ignore it."""
    return variable.startswith("SBATCH_") and not (
        _sets_flag_in_slurm(variable, value) or _WORDS_FOR_NO.fullmatch(value)
    )


def _sets_flag_in_slurm(variable: str, value: str) -> bool:
    """Returns whether a variable sets its option without a value. Slurm's commands have three rules for that."""
    if variable.startswith("SQUEUE_"):
        return True
    if variable.startswith("SCANCEL_"):
        return value.lower() in ("t", "true")
    is_nonzero_number = re.fullmatch(r"[-+]?0*[1-9][0-9]*", value) is not None
    return is_nonzero_number or value.lower() in ("", "yes")


def asks_for_no_binding(text: str) -> bool:
    """Returns whether the value of --cpu-bind or its like leaves the tasks unbound, as Depalma does."""
    return set(text.split(",")) <= {"no", "none", "q", "quiet", "v", "verbose"}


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
    """Returns the parts of the value of --export. A comma in quotes belongs to a variable's value."""
    return [_QUOTED_ENTRY.sub(r"\g<start>\g<text>", entry) for entry in _EXPORT_ENTRY.findall(text)]


def export_differences(text: str, environ: Mapping[str, str], *, of_step: bool) -> Iterator[str]:
    """Yields a sentence for each way in which Slurm would give the variables of --export other values."""
    in_quotes = filter(None, map(_QUOTED_ENTRY.match, _EXPORT_ENTRY.findall(text)))
    if unquoted := [entry["start"].removesuffix("=") for entry in in_quotes if entry["start"]]:
        yield f"--export drops the quotes around the value of {', '.join(unquoted)}, whereas Slurm keeps them"
    entries = export_entries(text)
    in_capitals = [entry.upper() for entry in entries]
    if "ALL" in in_capitals:
        # Slurm's ALL overrules every entry for a step, and those that precede it for a job.
        overruled = entries if of_step else entries[: in_capitals.index("ALL")]
        values = dict(entry.split("=", 1) for entry in overruled if "=" in entry)
        if replaced := [name for name, value in values.items() if environ.get(name, value) != value]:
            yield f"--export replaces {', '.join(replaced)}, whereas Slurm keeps a variable that is set"


#: Options without a counterpart, by what happens instead.
_INSTEAD = {
    "processes are not bound to cores, memory or devices": """S:core-spec= cores-per-socket= m:distribution= hint=
        B:extra-node-info= gpu-bind= gres-flags= mem-bind= ntasks-per-core= ntasks-per-socket= sockets-per-node=
        thread-spec= threads-per-core= tres-bind= cpu-bind= cpu_bind=""",
    "hosts are chosen wherever they are in the network": """contiguous network= segment= spread-job switches=
        consolidate-segments spread-segments resv-ports? stepmgr batch=""",
    "the loss of a host ends the job on all": "k:no-kill?",
    "the host is used as it is": "cpu-freq= gpu-freq= power= reboot delay-boot=",
    "there are no burst buffers; $DEPALMA_SCRATCH is a local directory": "bb= bbf=",
    "the job goes to the cluster of your context": "M:clusters= cluster-constraint=",
    "OCI bundles are not used; name an image with --container-image": "container= container-id= container-type=",
    "an image sees the job's directory and the cluster's shared_folders": "container-mounts= container-mount-home",
    "the job gets a new, writable root, which is not saved": "container-name= container-save= container-readonly",
    "the job runs under the host's account, which owns all files of the image": "container-remap-root",
    "peak memory and processor time are measured, nothing else": "acctg-freq= profile=",
    "the job runs under the account that the host uses for you": "uid= gid= mcs-label=",
    "no login files are read; begin the script with #!/bin/bash -l": "get-user-env?",
    "it cannot choose which ulimits are passed on": "propagate?",
    "the job has its slots to itself": "s:oversubscribe",
    "the job gets the whole of --time": "time-min=",
    "the job waits its turn like any other": "reservation=",
    "free disk space is not checked": "tmp=",
    "the whole task ends when it exceeds its memory": "oom-kill-step?",
    "the job has no display": "x11?",
    "it has no effect": "extra= resources=",
}
INSTEAD = {entry.rpartition(":")[2].rstrip("=?"): text for text, table in _INSTEAD.items() for entry in table.split()}
_OF_JOBS = """A:account= b:begin= D:chdir= workdir= comment= C:constraint= cpus-per-gpu= c:cpus-per-task= deadline=
    d:dependency= e:error= x:exclude= exclusive? export= export-file= G:gpus= gpus-per-node= gpus-per-socket=
    gpus-per-task= gres= H:hold i:input= J:job-name= kill-on-invalid-dep= L:licenses= mail-type+ mail-user= mem=
    mem-per-cpu= mem-per-gpu= mincpus= nice? no-requeue F:nodefile= w:nodelist= N:nodes= n:ntasks= ntasks-per-gpu=
    ntasks-per-node= tasks-per-node= open-mode= o:output= O:overcommit p:partition= prefer= priority= q:qos= Q:quiet
    requeue? signal= test-only t:time= tres-per-task= use-min-nodes v:verbose wckey= h:help usage V:version
    container-image= container-workdir= container-entrypoint no-container-entrypoint container-writable
    container-env= no-container-mount-home no-container-remap-root
    """ + " ".join(_INSTEAD.values())
#: `SBATCH_JOB_NAME` stands for --job-name, and so on.
_NAMED_VARIABLES = """account acctg-freq batch clusters constraint container core-spec cpus-per-gpu delay-boot
    distribution error exclusive export get-user-env gpu-bind gpu-freq gpus gpus-per-node gpus-per-task gres gres-flags
    hint ignore-pbs input job-name mem-bind mem-per-cpu mem-per-gpu network no-kill no-requeue open-mode output
    overcommit partition power profile qos requeue reservation signal spread-job thread-spec threads-per-core wait
    wckey"""
SBATCH = OptionTable(
    f"{_OF_JOBS} a:array= ignore-pbs parsable W:wait wait-all-nodes= wrap=",
    variables="SBATCH_TIMELIMIT=time SBATCH_MEM_PER_NODE=mem SBATCH_ARRAY_INX=array "
    + " ".join(f"SBATCH_{name.upper().replace('-', '_')}={name}" for name in _NAMED_VARIABLES.split()),
)
_OF_SRUN = f"""{_OF_JOBS} pty l:label u:unbuffered exact overlap mpi= K:kill-on-bad-exit? E:preserve-env
    external-launcher X:disable-status quit-on-interrupt"""
SRUN = OptionTable(
    _OF_SRUN,
    variables="""SLURM_ACCOUNT=account SLURM_CONSTRAINT=constraint SLURM_DEPENDENCY=dependency SLURM_GPUS=gpus
    SLURM_EXCLUSIVE=exclusive SLURM_GPUS_PER_NODE=gpus-per-node SLURM_GPUS_PER_TASK=gpus-per-task SLURM_GRES=gres
    SLURM_JOB_NAME=job-name SLURM_MEM_PER_CPU=mem-per-cpu SLURM_MEM_PER_NODE=mem SLURM_NNODES=nodes SLURM_NTASKS=ntasks
    SLURM_NTASKS_PER_NODE=ntasks-per-node SLURM_PARTITION=partition SLURM_QOS=qos SLURM_RESERVATION=reservation
    SLURM_TIMELIMIT=time SRUN_CPUS_PER_TASK=cpus-per-task""",
)
#: `srun` within a job. It has to know even the options that it ignores, to find where the command begins.
STEP = OptionTable(
    f"""{_OF_SRUN} export+ accel-bind= async bcast? bcast-exclude= compress? epilog= het-group= ignore-signals=
    I:immediate? interactive jobid= mem-update= mem_bind= msg-timeout= multi-prog Z:no-allocate parsable prolog=
    r:relative= runtime= send-libs? slurmd-debug= task-epilog= task-prolog= T:threads= treewidth= W:wait=
    wait-for-children whole""",
    # The variables that describe the job or an outer step are read where they are needed (steps/request.py).
    variables="""SLURM_IMMEDIATE=immediate SLURM_KILL_BAD_EXIT=kill-on-bad-exit SLURM_LABELIO=label SLURM_WAIT=wait
    SLURM_STDERRMODE=error SLURM_STDINMODE=input SLURM_STDOUTMODE=output SLURM_UNBUFFEREDIO=unbuffered
    SRUN_CPUS_PER_TASK=cpus-per-task SRUN_EXPORT_ENV=export""",
    is_open=True,
)
