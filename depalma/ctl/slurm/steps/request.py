"""Reads the command line of `srun` within a job. [pure]"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Mapping, Sequence

from depalma.ctl.slurm.host_lists import parse_hosts
from depalma.ctl.slurm.options import export_entries
from depalma.ctl.slurm.steps.nodes import Node
from depalma.model.submission.slurm_layout import total_of

#: What `mpirun` starts on each host through srun. These take no CPUs, as their ranks stand in for them.
_MPI_DAEMONS = ("orted", "prted", "hydra_pmi_proxy", "hydra_bstrap_proxy", "pmi_proxy")
_MPI_LAUNCHERS = ("mpirun", "mpiexec")


class Request:
    """What a step asks for. Errors: ValueError."""

    def __init__(
        self, options: Mapping[str, str], argv: Sequence[str], environ: Mapping[str, str], nodes: Sequence[Node]
    ) -> None:
        if image := options.get("container-image"):
            of_job = json.loads(environ.get("DEPALMA_JOB_IMAGE", "{}")).get("reference")
            if of_job not in (image, image.rpartition("/")[2]):  # A job names an archive without its directory.
                raise ValueError(f"all steps run in the image of their job: add #SBATCH --container-image={image}")
        if not argv:
            raise ValueError("no command given")
        if options.get("jobid", environ.get("SLURM_JOB_ID")) != environ.get("SLURM_JOB_ID"):
            raise ValueError("--jobid: a step can only be started within its own job")
        self.options, self.argv = options, list(argv)
        self._environ, self._nodes = environ, nodes
        program = argv[0].rpartition("/")[2]
        self.is_for_mpirun = "external-launcher" in options or program in _MPI_DAEMONS
        #: The numbers of the job's nodes that it must use, and that it may use.
        self.required, self.allowed = self._places()
        self.tasks_per_node = self._number("ntasks-per-node") or self._number("tasks-per-node")
        self.node_count, self.tasks = self._size()
        self.cpus_per_task = self._number("cpus-per-task", "SLURM_CPUS_PER_TASK") or 1
        self.gpus_per_task = _gpus(options.get("gpus-per-task", environ.get("SLURM_GPUS_PER_TASK", "")))
        # A step with its own number of tasks does not inherit this, or small steps would each take a whole GPU.
        self.tasks_per_gpu = self._number("ntasks-per-gpu", "" if "ntasks" in options else "SLURM_NTASKS_PER_GPU")
        self._gpus_on_nodes = self._spread_gpus()
        #: How tasks are spread over nodes. The further levels of the option concern sockets and cores.
        self.distribution = re.split("[:,]", options.get("distribution", environ.get("SLURM_DISTRIBUTION", "")))[0]
        self.kills_on_bad_exit = options.get("kill-on-bad-exit", "0") != "0"
        #: How long tasks may run after the first has ended, and how long the step may wait for CPUs; 0 = any time.
        self.wait_s = _seconds(options.get("wait", "0"), "--wait")
        self.immediate_s = _seconds(options.get("immediate", "0") or "1", "--immediate")
        self.limit_s = _time_limit_s(options.get("time", "0"))
        self.overlaps = bool(
            self.is_for_mpirun or "overlap" in options or environ.keys() & {"SLURM_STEP_ID", "SLURM_OVERLAP"}
        )
        is_launcher = self.is_for_mpirun or program.startswith(_MPI_LAUNCHERS)
        self.serves_pmi = self.tasks > 1 and not is_launcher and self._wants_mpi()

    @property
    def hides_gpus(self) -> bool:
        """Whether the step asks to see none of the job's GPUs, as with `--gres=none`."""
        has_no_gres = re.fullmatch(r"none|gpu(:[^,]*)?:0", self.options.get("gres", ""), re.IGNORECASE)
        return bool(has_no_gres) or self.options.get("gpus") == "0"

    @property
    def usual_tasks(self) -> int:
        """How many tasks a step without options has."""
        asked = self._number("", "SLURM_NTASKS") or self._number("", "SLURM_DEPALMA_NTASKS")  # see prologue.py
        return asked or total_of(self._environ.get("SLURM_TASKS_PER_NODE", "")) or 1

    def cpus_for(self, tasks: int, of_job: int) -> int:
        """Returns how many CPUs the step locks on a node where it has `tasks` tasks, and the job `of_job` CPUs."""
        if self.options.keys() & {"overcommit", "oversubscribe"}:
            return 0
        return of_job if "whole" in self.options else tasks * self.cpus_per_task

    def gpus_for(self, position: int, tasks: int) -> int:
        """Returns how many GPUs the step locks on its node number `position`, where it has `tasks` tasks."""
        return 0 if self.hides_gpus else self._gpus_on_nodes[position] or tasks * self.gpus_per_task

    @property
    def exports(self) -> list[str]:
        """The parts of --export. The daemons of `mpirun` always get all variables, which their ranks inherit."""
        return export_entries(self.options.get("export") or "ALL") + (["ALL"] if self.is_for_mpirun else [])

    def _number(self, option: str, variable: str = "") -> int:
        """Returns the count that an option gives, or else an environment variable, or 0 if neither is set."""
        text = self.options.get(option, self._environ.get(variable) or None)
        return 0 if text is None else _count(text, f"--{option}" if option in self.options else variable)

    def _places(self) -> tuple[list[int], list[int]]:
        """Returns the numbers of the nodes that the step must use, and of those that it may use."""
        if len(self._nodes) == 1 and self.is_for_mpirun:  # It may know the only node by another name.
            return [], [0]
        required: list[int] = []
        for name in parse_hosts(self.options.get("nodelist") or self.options.get("nodefile", "")):
            found = [number for number, node in enumerate(self._nodes) if node.is_called(name)]
            if not found:
                known = ",".join(node.name for node in self._nodes)
                raise ValueError(f"--nodelist: {name} is not a node of this job, which has {known}")
            required += [number for number in found if number not in required][:1]
        first = self.options.get("relative", "0")
        if not first.isdecimal():
            raise ValueError(f"--relative takes the number of a node, not {first!r}")
        excluded = parse_hosts(self.options.get("exclude", ""))
        return required, [
            number
            for number, node in enumerate(self._nodes)
            if number in required or (number >= int(first) and not any(map(node.is_called, excluded)))
        ]

    def _size(self) -> tuple[int, int]:
        """Returns the step's numbers of nodes and of tasks. What the options leave open follows from the job's size."""
        tasks, per_node = self._number("ntasks"), self.tasks_per_node
        # Within a step, the variables describe that step.
        usual_nodes = min(self._number("", "SLURM_NNODES") or len(self._nodes), len(self._nodes))
        least, most = 1, len(self.required) or (-(-tasks // per_node) if tasks and per_node else usual_nodes)
        if "nodes" in self.options:
            counts = [_count(part, "--nodes") for part in self.options["nodes"].split("-", 1)]
            least, most = min(counts), max(counts)
        if least > len(self.allowed):
            raise ValueError(f"the step asks for {least} nodes, but the job has {len(self.allowed)} for it")
        nodes = min(most, len(self.allowed))
        tasks = tasks or per_node * nodes or -(-self.usual_tasks * nodes // usual_nodes)
        return min(nodes, tasks), tasks

    def _spread_gpus(self) -> list[int]:
        """Returns how many GPUs the step asks for on each of its nodes, apart from --gpus-per-task."""
        nodes = self.node_count
        if gres := re.search(r"\bgpu(?::[^,]*?)??(?::([0-9]+))?(,|$)", self.options.get("gres", "")):
            return [int(gres[1] or 1)] * nodes
        if per_node := _gpus(self.options.get("gpus-per-node", "")):
            return [per_node] * nodes
        if in_all := _gpus(self.options.get("gpus", "")):
            each, remainder = divmod(max(in_all, nodes), nodes)
            return [each + 1] * remainder + [each] * (nodes - remainder)
        return [math.ceil(self.tasks / (self.tasks_per_gpu * nodes)) if self.tasks_per_gpu else 0] * nodes

    def _wants_mpi(self) -> bool:
        """Returns whether --mpi or SLURM_MPI_TYPE lets srun serve PMI. Errors: ValueError for an unsupported type."""
        kind = self.options.get("mpi", self._environ.get("SLURM_MPI_TYPE", "pmi2"))
        if kind not in ("none", "pmi2"):  # Slurm's plugin of that name serves PMI-1 too
            raise ValueError(f"--mpi={kind} is not supported: leave it out for MPICH, and start Open MPI with mpirun")
        return kind != "none"


def _count(text: str, name: str) -> int:
    if not re.fullmatch(r"0*[1-9][0-9]{0,4}", text):
        raise ValueError(f"{name} takes a whole number from 1 to 99999, not {text!r}")
    return int(text)


def _seconds(text: str, name: str) -> int:
    if not re.fullmatch(r"[0-9]{1,9}", text):
        raise ValueError(f"{name} takes a whole number of seconds, not {text!r}")
    return int(text)


def _time_limit_s(text: str) -> int:
    """Reads `M`, `M:S`, `H:M:S`, `D-H`, `D-H:M` or `D-H:M:S`. The result is 0 for no limit."""
    if text.upper() in ("UNLIMITED", "INFINITE", "-1"):
        return 0
    if not re.fullmatch(r"([0-9]{1,6}-)?[0-9]{1,9}(:[0-9]{1,9}){0,2}", text):
        raise ValueError(f"--time takes minutes, or a time such as 1:30:00 or 2-12, not {text!r}")
    days, _, clock = text.rpartition("-")
    parts = list(map(int, clock.split(":")))
    units = (3600, 60, 1) if days or len(parts) == 3 else (60, 1)
    return int(days or 0) * 86_400 + sum(part * unit for part, unit in zip(parts, units, strict=False))


def _gpus(text: str) -> int:
    """Returns the number in `2` or `a100:2`."""
    number = text.rpartition(":")[2] or "0"
    if not number.isdecimal():
        raise ValueError("a step takes a whole number of GPUs")
    return int(number)
