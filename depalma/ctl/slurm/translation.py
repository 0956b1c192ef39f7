"""Turns the options of `sbatch` into arguments of `submit`, and refuses each one that cannot be honoured.

A Slurm script is written for another cluster. It names partitions, features and resources that may not exist here, and
asks for things that Depalma does not do, such as binding to cores. It also counts CPUs, GPUs and memory per task or per
job, whereas a job here asks for the same amount on each of its hosts.

So each option has one of three outcomes. It becomes arguments of `submit`; or it cannot change a result, and has no
effect; or it is an error. Errors carry the option's line, so that the user learns of all at once. The cluster's setting
`slurm` has the first say on any option. The amounts for a host depend on the number of nodes, so `_choose_nodes` works
them out for each candidate number until enough hosts fit.

The translation happens in the client and yields an ordinary command job. Its host writes the prologue (agent/scripts/).
"""

from __future__ import annotations

import re
import shlex
import time
from collections.abc import Callable, Mapping
from math import ceil
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

from depalma.common.files import whole_files
from depalma.ctl.slurm import notation
from depalma.ctl.slurm.host_lists import parse_hosts
from depalma.ctl.slurm.lab import UNFINISHED, Lab
from depalma.ctl.slurm.options import REFUSED, STREAM_OPTIONS
from depalma.model.attempts.signals import WARNING_SIGNALS, signal_named
from depalma.model.data.job_paths import SlurmSignal
from depalma.model.submission import slurm_arrays
from depalma.model.submission.slurm_layout import distribution_of
from depalma.model.text import saved_text
from depalma.model.text.quantities import parse_size
from depalma.model.text.times import parse_moment

if TYPE_CHECKING:
    from depalma.client.routes.json_types import HostViewJson

#: The fields of a host's view that say how much it offers.
_Amount = Literal["slots", "memory_bytes", "gpus"]
#: The line of options that come from the command line or the environment: they follow all of the script.
COMMAND_LINE = 1 << 62
_RENAMED = {
    "job-name": "--name",
    "chdir": "--cwd",
    "mail-type": "--mail-type",
    "mail-user": "--mail-user",
    "container-image": "--image",
    "container-workdir": "--cwd",
}
_FLAGS = {"no-requeue": "--not-restartable", "hold": "--hold"}
#: The cluster does not tell these of a job, so tags such as `slurm-constraint:avx` keep them for `squeue`.
_REMEMBERED = ("dependency", "constraint", "licenses", "reservation", "nodelist", "exclude", "signal")
_OLD_NAMES = {"workdir": "chdir", "tasks-per-node": "ntasks-per-node"}
_MEMORY = ("mem", "mem-per-cpu", "mem-per-gpu")
_OF_ALL_NODES = ("gpus", "licenses")
_RIVALS = (
    _MEMORY,
    ("requeue", "no-requeue"),
    ("nice", "priority"),
    ("container-entrypoint", "no-container-entrypoint"),
)
_ENDS = {"afterok": "ok", "afternotok": "fail", "afterany": "any", "aftercorr": "ok", "afterburstbuffer": "any"}
_MOMENTS = {"elevenses": "11:00", "fika": "15:00", "teatime": "16:00", "tomorrow": "tomorrow 00:00", "today": "now"}
_SIGNALS = "HUP|INT|QUIT|ABRT|KILL|ALRM|TERM|USR1|USR2|URG|CONT|STOP|TSTP|TTIN|TTOU|XCPU|[1-9][0-9]?"
_MAX_PRIORITY = 1_000_000
_ADD_TO_HOSTS = "leave it out, or add it to the hosts that have it with: depalmactl host set"


class Given(NamedTuple):
    """The value of an option, and where it stands."""

    line: int
    value: str


def add_options(given: dict[str, Given], line: int, values: Mapping[str, str]) -> None:
    """Adds the options of one line to `given`, replacing earlier values and rival options such as --mem-per-cpu.

    Only the values of --mail-type within a script add up.
    """
    for name, value in values.items():
        for rival in next((names for names in _RIVALS if name in names), ()):
            given.pop(rival, None)
        if (
            name == "mail-type"
            and name in given
            and line != COMMAND_LINE
            and "NONE" not in f"{given[name].value},{value}".upper()
        ):
            value = f"{given[name].value},{value}"
        if name in STREAM_OPTIONS and value.lower() == "none":
            value = "none"
        given[_OLD_NAMES.get(name, name)] = Given(line, value)


def at_line(line: int, text: str) -> str:
    """Returns a message with its line number before it, unless it is about the command line."""
    return text if line == COMMAND_LINE else f"line {line}: {text}"


class Translation:
    """The arguments of `submit` that options of `sbatch` mean, and the errors, each with its script line."""

    def __init__(self, given: Mapping[str, Given], lab: Lab, *, may_span: bool = True) -> None:
        self.values = {name: one.value for name, one in given.items()}
        self.arguments: list[tuple[int, list[str]]] = []
        self.errors: list[tuple[int, str]] = []
        self.cluster = lab.settings["cluster"]
        self._given, self._lab = given, lab
        self._open = dict(self.values)  #: the options that the cluster's setting `slurm` does not translate
        self._group = ""
        self.cpus = 1.0  #: on each host
        self.nodes = 1  #: the hosts that it runs on
        self._may_span = may_span
        self._unfit: set[str] = set()  #: the hosts that lack a label or resource
        self._needs: dict[_Amount, float] = {}  #: of each host, by the field of its view
        self._earliest_starts: list[tuple[float, str]] = []  #: each with the option that asks for it
        self._by_the_lab()
        self.array = self._read("array", self._array)
        self.signal = self._read("signal", _signal)
        self._plain()
        self._times()
        self._places()
        self.tasks, self.cpus_per_task = self._choose_nodes()
        self._named_hosts()
        self._read("dependency", self._dependency)
        if self._earliest_starts:
            start_at, name = max(self._earliest_starts)
            self._add(name, "--at", f"@{int(start_at)}")

    @property
    def passes_on_limits(self) -> bool:
        """Whether the script gets ulimits of its submitter."""
        return self.values.get("propagate", "").upper() != "NONE"

    @property
    def gpus(self) -> float:
        """The GPUs that the options ask of each host."""
        return self._needs.get("gpus", 0)

    def remembered_tags(self) -> list[str]:
        """Returns the tags from which Slurm's commands learn what the job asked for."""
        return [f"slurm-{name}:{self.values[name]}"[:200] for name in _REMEMBERED if self.values.get(name)]

    def gang_fields(self, spec: Mapping[str, Any]) -> dict[str, Any]:
        """Returns the fields that make a gang of each task of `spec`, with a member on each node."""
        if self.nodes == 1:
            return {}
        return {
            "hosts": self.nodes,
            "gang": self.nodes,
            "count": spec.get("count", 1) * self.nodes,
            "max_running": spec.get("max_running", 0) * self.nodes,
            "tags": [*spec["tags"], f"{slurm_arrays.NODES_TAG}{self.nodes}"],
        }

    def warning_fields(self, limit_s: float) -> dict[str, str | int]:
        """Returns the spec's fields with which agents send --signal, before the time limit and before an eviction.

        The result is empty without --signal, if its time is not within `limit_s`, or if agents do not send that signal.
        In the last case the job's prologue sends the signal, but only before the time limit.
        """
        if self.signal is None or 0 < limit_s <= self.signal.before_s:
            return {}
        try:
            name = signal_named(self.signal.name, WARNING_SIGNALS)
        except ValueError:  # such as KILL
            return {}
        target = "main" if self.signal.is_for_script else "steps"
        return {"warn_signal": f"{target}:{name}", "warn_before_s": max(1, self.signal.before_s)}

    def _read[T](self, name: str, parse: Callable[[str], T]) -> T | None:
        """Returns the parsed value of an option, or None if it is not given or the setting `slurm` has translated it.

        A wrong value also gives None, and is added to `errors`.
        """
        try:
            return parse(self._open[name]) if name in self._open else None
        except (ValueError, OSError) as error:
            self.errors.append(self._about(name, str(error)))
            return None

    def _about(self, name: str, text: str) -> tuple[int, str]:
        """Returns an option's line, and a message that quotes the option before `text`."""
        line, value = self._given[name]
        return line, f"--{name}{value and '='}{value[:80]}: {text}"

    def _refuse(self, name: str, text: str) -> None:
        """Records that an option cannot be honoured. `text` names the remedy."""
        self.errors.append(self._about(name, text))

    def _add(self, name: str, *arguments: str) -> None:
        """Adds arguments of `submit` on behalf of Slurm's option `name`."""
        self.arguments.append((self._given[name].line, list(arguments)))

    def _first(self, *names: str) -> str:
        """Returns the first of these options that is given and still to be translated, or an empty text."""
        return next((name for name in names if name in self._open), "")

    def _by_the_lab(self) -> None:
        """Applies the cluster's setting `slurm`, and takes the options that it translates out of `_open`.

        It also tags the job with options such as --account, whoever translates them.
        """
        table = self._lab.settings["translations"]
        for name, value in self.values.items():
            if (text := table.get(f"{name}={value}", table.get(name))) is not None:
                self._open[name] = text
                words = [word.replace("{}", value) for word in self._read(name, shlex.split) or ()]
                self.arguments.append((0, words))  # first, so that the script's own --time beats a partition's
                self._group = "".join(re.findall(r"--group[ =](\S+)", " ".join(words))) or self._group
                del self._open[name]
            if name in slurm_arrays.TAGGED_OPTIONS and value:
                self._add(name, "--tag", f"{name}:{value}"[:200])

    def _plain(self) -> None:
        """Translates the options that depend neither on other options nor on the hosts."""
        for name, value in self._open.items():
            if name == "chdir" and self._open.get("container-workdir"):
                continue  # It only says where the logs are.
            if name in _RENAMED and value:
                self._add(name, _RENAMED[name], value)
            elif name in _FLAGS:
                self._add(name, _FLAGS[name])
            elif name in REFUSED:
                self._refuse(name, REFUSED[name])
            elif name == "clusters":
                self._read(name, self._lab.check_cluster)
            elif name == "distribution":  # The steps read it from a variable.
                self._read(name, distribution_of)
            elif name == "wait-all-nodes" and value not in ("0", "1"):
                self._refuse(name, "write 0 or 1")
            elif name == "open-mode" and value.lower()[:1] not in ("a", "t"):
                self._refuse(name, "write append or truncate")
            elif name in ("nice", "priority") and (number := self._read(name, _priority)) is not None:
                self._add(name, "--priority", str(-number if name == "nice" else number))

    def _array(self, text: str) -> notation.Array:
        """Translates --array into arguments of `submit`, and returns the parsed array. Errors: ValueError."""
        array = notation.parse_array(text)
        self._add("array", *array.arguments())
        return array

    def _times(self) -> None:
        """Translates --time, --begin and --deadline. A deadline becomes the latest start that leaves the time limit."""
        if (limit_s := self._read("time", notation.parse_time_s)) is not None:
            self._add("time", "--timeout", f"{limit_s:.12g}")
        if begin := self._read("begin", _moment):
            self._earliest_starts.append((begin, "begin"))
        if deadline := self._read("deadline", _moment):
            left_s = deadline - time.time() - (limit_s or 0)
            if left_s < 1:
                self._refuse("deadline", "with its --time the job cannot end by then")
            self._add("deadline", "--task-start-within", f"{left_s:.0f}")

    # ------------------------------------------------------------ where

    def _hosts(self) -> list[HostViewJson]:
        """Returns the hosts of the job's group, or all hosts if it has none."""
        return [host for host in self._lab.hosts if not self._group or self._group in host["groups"]]

    def _places(self) -> None:
        """Translates the options that narrow the choice of hosts: --partition, --constraint and --prefer."""
        self._read("partition", self._partition)
        self._features("constraint", "--label")
        self._features("prefer", "--prefer")

    def _listed_hosts(self) -> list[str]:
        """Returns the hosts of --nodelist or --nodefile."""
        return self._read("nodelist", _host_names) or self._read("nodefile", _host_file) or []

    def _named_hosts(self) -> None:
        """Translates --nodelist, --nodefile and --exclude as far as `--on-host`, with its one host, allows."""
        known = [host["name"] for host in self._hosts()]
        listed, excluded = self._listed_hosts(), self._read("exclude", _host_names) or ()
        name = self._first("nodelist", "nodefile") if listed else "exclude"
        # Of more hosts than the job has nodes, any will do.
        left = sorted((host for host in listed or known if host not in excluded), key=lambda host: host not in known)
        if self.nodes == 1 and left and (listed or len(left) == 1 < len(known)):
            self._add(name, "--on-host", left[0])
        elif set(left) != set(known):
            self._refuse(name, "only one host or all can be chosen by name; choose by --partition or --constraint")

    def _partition(self, text: str) -> None:
        """Translates --partition into the first of its names that is a group of hosts. Any other name is only a tag."""
        groups = {group for host in self._lab.hosts for group in host["groups"]}
        if known := [name for name in text.split(",") if name in groups]:
            self._group = known[0]
            self._add("partition", "--group", known[0])

    def _features(self, name: str, option: str) -> None:
        """Translates the features of --constraint or --prefer into rules for labels, given as `option` of `submit`.

        A feature matches the name of a label, or its value. Of alternatives, those of one label are used.
        """
        text = re.sub(r"[\[\]()\s]|\*[0-9]+", "", self._open.get(name, ""))
        for term in filter(None, re.split("[&,]", text)):
            labels = sorted({pair for host in self._lab.hosts for pair in host["labels"].items()})
            features = term.split("|")
            rules = [key for key, _ in labels if key in features]
            rules += [f"{key} in {','.join(features)}" for key, value in labels if value in features]
            if not rules:
                if name == "constraint":
                    self._refuse(name, f"no host has the label {term}; {_ADD_TO_HOSTS}")
                continue
            self._add(name, option, rules[0])
            if option == "--label":
                key, _, values = rules[0].partition(" in ")
                self._require("labels", key, features if values else None)

    # ------------------------------------------------------------ how much

    def _choose_nodes(self) -> tuple[int, int]:
        """Sets `nodes` to the number that the job asks for, and asks for their resources.

        Returns the number of Slurm's tasks in the job, and the CPUs of each.
        """
        tasks, per_node = self._read("ntasks", _count), self._read("ntasks-per-node", _count)
        asked = self._read("nodes", lambda text: _count(re.split("[-,]", text)[0]))
        if not asked and len(listed := self._listed_hosts()) > 1:
            asked = len(listed)
        if tasks:
            asked = min(asked, tasks) if asked else per_node and ceil(tasks / per_node)
        # With only a number of tasks, Slurm takes as many nodes as they need.
        is_open = not asked and tasks and not self._first("nodelist", "nodefile")
        arguments = len(self.arguments)
        for nodes in range(1, min(tasks or 1, len(self._hosts())) + 1) if is_open else ():
            self.nodes = nodes
            found = self._resources()
            if self._fitting_hosts() >= self.nodes:
                return found
            del self.arguments[arguments:]  # Too few hosts fit, so this number of nodes is undone.
        self.nodes = asked or 1
        found = self._resources()
        if self.nodes > 1 and (fitting := self._fitting_hosts()) < self.nodes:
            cause = f"only {fitting} can take part" if self._may_span else "its options of submit do not allow that"
            name = self._first("nodes", "ntasks-per-node", "nodelist", "nodefile")
            self._refuse(name, f"the job needs {self.nodes} hosts, but {cause}; ask for fewer, as with --nodes=1")
        return found

    def _require(self, field: Literal["labels", "resources"], key: str, values: list[str] | None = None) -> None:
        """Marks hosts as unfit that lack this label or resource, or whose value is not among the given `values`."""
        for host in self._lab.hosts:
            if key not in host[field] or (values and host[field][key] not in values):
                self._unfit.add(host["name"])

    def _fitting_hosts(self) -> int:
        """Returns how many hosts could be a node of the job, with the amounts that `_resources` has last worked out."""
        excluded = self._unfit.union(self._read("exclude", _host_names) or ())
        return sum(
            all(host[field] >= amount for field, amount in self._needs.items())
            for host in self._hosts()
            if host["name"] not in excluded and (self.nodes == 1 or self._may_span)
        )

    def _resources(self) -> tuple[int, int]:
        """Adds the arguments for the CPUs, memory, GPUs and other resources that the job needs on each host.

        Returns the number of Slurm's tasks in the job, and the CPUs of each.
        """
        self._needs.clear()
        all_tasks = self._read("ntasks", _count) or self.nodes * (self._read("ntasks-per-node", _count) or 1)
        tasks = ceil(all_tasks / self.nodes)  # on one host
        counted: dict[str, float] = {}
        factors = dict.fromkeys(("licenses", "gres", "gpus-per-socket", "gpus-per-node"), 1)
        for name, factor in (factors | {"tres-per-task": tasks, "gpus-per-task": tasks, "gpus": 1}).items():
            counted |= self._countable(name, factor)
        gpus = counted.get("gpu", 0)
        if "ntasks" not in self._open:
            tasks = int(gpus) * (self._read("ntasks-per-gpu", _count) or 0) or tasks
            all_tasks = tasks * self.nodes
        each = self._read("cpus-per-task", _cpus) or counted.get("cpu", 0) // tasks
        each = each or -(-gpus * (self._read("cpus-per-gpu", _count) or 0) // tasks) or 1
        cpus = max(each * (1 if "overcommit" in self._open else tasks), self._read("mincpus", _count) or 0)
        name = self._first(
            "exclusive", "cpus-per-task", "cpus-per-gpu", "mincpus", "tres-per-task", "ntasks", "ntasks-per-node",
            "ntasks-per-gpu", "nodes",
        )  # fmt: skip
        if memory := self._first(*_MEMORY):
            size_bytes = (self._read(memory, notation.parse_memory) or 0) * (1, cpus, gpus)[_MEMORY.index(memory)]
            self._add(memory, "--memory", notation.size_text(int(size_bytes)))
            self._needs["memory_bytes"] = size_bytes
        if name == "exclusive":
            largest = sorted(host["slots"] for host in self._hosts())[-self.nodes :]
            cpus = max([cpus, *largest[:1]])
        if cpus != 1 or name == "cpus-per-task":
            self._add(name, "--cpus", f"{cpus:g}")
            self._needs["slots"] = cpus
        self.cpus = cpus
        return all_tasks, max(1, int(each))

    def _countable(self, name: str, factor: int) -> dict[str, float]:
        """Translates an option that counts resources, such as --gres, and returns each resource's amount on one host.

        `factor` is how many tasks on one host the option's numbers apply to.
        """
        counted: dict[str, float] = {}
        prefix = "gpu:" if name.startswith("gpus") else ""
        for kind, model, number in self._read(name, lambda text: _generic_resources(text, prefix)) or ():
            if name in _OF_ALL_NODES and self.nodes > 1:
                number = ceil(number / self.nodes)
            total = counted[kind] = counted.get(kind, 0) + number * factor
            if kind == "gpu":
                self._add(name, "--gpus", str(total))
                self._needs["gpus"] = total
            elif any(kind in host["resources"] for host in self._lab.hosts):
                self._add(name, "--resource", f"{kind}={total}")
                self._require("resources", kind)
            elif kind != "cpu":
                self._refuse(name, f"no host has the resource {kind}; {_ADD_TO_HOSTS}")
            if model and any(host["labels"].get(kind) == model for host in self._lab.hosts):
                self._add(name, "--label", f"{kind}={model}")
                self._require("labels", kind, [model])
            elif model and kind == "gpu" and (cards := self._lab.cards_by_host(model)):
                self._add(name, "--gpu-model", model)
                self._unfit.update(host["name"] for host in self._lab.hosts if cards[host["name"]] < total)
            elif model:
                self._refuse(name, f"no host has the type {model}, or the label {kind}={model}; {_ADD_TO_HOSTS}")
        return counted

    # ------------------------------------------------------------ after what

    def _dependency(self, text: str) -> None:
        """Translates --dependency. `singleton` waits for the user's unfinished jobs of the same name."""
        if "?" in text:
            raise ValueError("waiting for one of several jobs is not supported; with commas, the job waits for all")
        kind = "afterany"
        for entry in filter(None, text.split(",")):
            if entry == "singleton":
                name = self.values.get("job-name")
                namesakes = (
                    job for job in self._lab.jobs(state=UNFINISHED, user=self._lab.user) if job["name"] == name
                )
                self._add("dependency", *(f"--after={job['id']}:any" for job in namesakes))
                continue
            kind, *jobs = (f"{kind}:{entry}" if entry[0].isdecimal() else entry).split(":")
            if kind not in (*_ENDS, "after") or not jobs:
                raise ValueError("not a dependency (such as afterok:42:43, afterany:42 or singleton)")
            for job in dict.fromkeys(jobs):
                self._after(kind, job)

    def _after(self, kind: str, text: str) -> None:
        """Translates one dependency such as `afterok` on one job. Errors: ValueError."""
        text, _, delay = text.partition("+")
        job, indices, _ = self._lab.parse_job_id(text)
        if indices is not None and kind != "afterany":  # For that kind, a longer wait changes nothing.
            raise ValueError(f"waiting for single tasks of an array is not supported; write {kind}:{job} for all")
        if delay and not delay.isdecimal():
            raise ValueError("a delay is in whole minutes, as in after:42+10")
        if kind == "after":
            if started_at := self._lab.job(job)["started_at"]:
                if delay:
                    self._earliest_starts.append((started_at + 60 * int(delay), "dependency"))
                return
            raise ValueError(f"waiting for the start of job {job} is not supported; write afterany:{job} for its end")
        if kind == "aftercorr" and self.array:
            other = self._lab.job(job)
            theirs = slurm_arrays.tagged_indices(other["tags"], other["tasks"]["total"])
            has_nodes = self.nodes > 1 or slurm_arrays.tagged_nodes(other["tags"], other["tasks"]["total"]) > 1
            if has_nodes or ((self.array.has_gaps or len(theirs) > 1) and list(theirs) != list(self.array.indices)):
                raise ValueError(f"the arrays need one node and the same gaps; write afterok:{job} to wait for all")
            self._add("dependency", "--after-each", str(job))
            return
        self._add("dependency", "--after", f"{job}:{_ENDS[kind]}")


def _count(text: str) -> int:
    if not re.fullmatch(r"0*[1-9][0-9]{0,8}", text):
        raise ValueError("not a whole number above 0")
    return int(text)


def _cpus(text: str) -> float:
    return float(text) if re.fullmatch(r"[0-9]{0,4}\.[0-9]+", text) else _count(text)


def _priority(text: str) -> int:
    """Reads the value of --nice or --priority, limited to our range. A bare --nice means 100."""
    if not re.fullmatch(r"|TOP|[-+]?[0-9]{1,12}", text):
        raise ValueError("not a whole number")
    return _MAX_PRIORITY if text == "TOP" else max(-_MAX_PRIORITY, min(_MAX_PRIORITY, int(text or 100)))


def _moment(text: str) -> float:
    """Reads a time of --begin or --deadline, including Slurm's `MM/DD/YY` and words such as `teatime`."""
    if date := re.fullmatch(r"([01][0-9])[/.]?([0-3][0-9])[/.]?([0-9]{2})(?:-(.+))?", text):  # the month comes first
        text = f"20{date[3]}-{date[1]}-{date[2]} {date[4] or ''}"
    return parse_moment(_MOMENTS.get(text.lower(), text), time.time())


def _signal(text: str) -> SlurmSignal:
    """Parses --signal, `[B:]SIGNAL[@SECONDS]`. The time defaults to 60 s, and Slurm's prefix `R:` is ignored."""
    match = re.fullmatch(rf"(?:([RB]{{1,2}}):)?(?:SIG)?({_SIGNALS})(?:@([0-9]{{1,5}}))?", text.upper())
    if not match:
        raise ValueError("not a signal and its time (such as USR1@120 or B:TERM)")
    return SlurmSignal("B" in (match[1] or ""), match[2], int(match[3] or 60))


def _generic_resources(text: str, prefix: str) -> list[tuple[str, str, float]]:
    """Returns name, type and number of each of `gpu:a100:2,matlab@db,gres/gpu=1`."""
    found = []
    for entry in re.split("[,|]", text) if text.lower() not in ("", "none") else ():
        pattern = (
            r"(?:gres[/:]|license/)?([\w.-]+)(?:@[\w.-]+)?(?::([\w.-]+))??(?:[:=*](0?\.[0-9]+|[0-9]{1,9}[kKmMgGtT]?))?"
        )
        match = re.fullmatch(pattern, prefix + entry)
        if not match:
            raise ValueError("not NAME[:TYPE][:NUMBER]")
        number = match[3] or "1"
        found.append((match[1], match[2] or "", float(number) if "." in number else parse_size(number)))
    return found


def _host_names(text: str) -> list[str]:
    """Returns the hosts of --nodelist or --exclude. As in Slurm, a value with a slash names a file that lists them."""
    return _host_file(text) if "/" in text else parse_hosts(text)


def _host_file(name: str) -> list[str]:
    return parse_hosts(saved_text.decode(whole_files.read(name), name))
