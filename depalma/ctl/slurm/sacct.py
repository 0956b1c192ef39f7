"""`sacct`: lists jobs with how they ended and what they used."""

from __future__ import annotations

import os
import re
import time
from math import ceil

import click

from depalma.ctl.render.text_format import clean
from depalma.ctl.slurm import columns
from depalma.ctl.slurm.columns import AccountingField
from depalma.ctl.slurm.lab import Lab
from depalma.ctl.slurm.notation import clock_text, parse_memory, size_text
from depalma.ctl.slurm.options import OptionTable
from depalma.ctl.slurm.rows import FIELDS, Field, Row, collapsed, moment_text, parse_states, select
from depalma.model.text.times import parse_past

OPTIONS = OptionTable(
    """A:accounts+ L:allclusters X:allocations a:allusers array b:brief M:clusters= delimiter= D:duplicates E:endtime=
    o:format+ fields+ h:help e:helpformat j:jobs+ local l:long name+ noconvert N:nodelist= n:noheader p:parsable
    P:parsable2 r:partition+ q:qos= S:starttime= s:state+ u:user+ units= usage V:version""",
    aliases="fields=format",
)
_DEFAULT = "JobID,JobName,Partition,Account,AllocCPUS,State,ExitCode"


def _total_cpu(row: Row) -> str:
    """Returns the field TotalCPU: the processor time on all nodes, as `MM:SS.mmm` if it is under an hour."""
    seconds = sum(task["cpu_s"] or 0 for task in row.members)
    return f"{seconds // 60:02.0f}:{seconds % 60:06.3f}" if 0 < seconds < 3600 else clock_text(seconds)


def _tres(row: Row) -> str:
    """Returns the requested CPUs, memory and nodes in the form of Slurm's trackable resources (TRES)."""
    return f"cpu={FIELDS['cpus'](row)},mem={_memory(row)},node={row.job.nodes}"


def _memory(row: Row) -> str:
    return size_text(row.job.request["memory_bytes"] * row.job.nodes)


def _max_rss(row: Row) -> str:
    """Returns the field MaxRSS: the highest peak memory on any of the row's nodes, or "" if none was measured."""
    peak_bytes = max(task["peak_memory_bytes"] or 0 for task in row.members)
    return size_text(peak_bytes, "K") if peak_bytes else ""


#: Name → its width (below 0: to the left) and value.
_FIELDS: dict[str, tuple[int, Field]] = {
    "JobID": (-12, FIELDS["id"]),
    "JobIDRaw": (-12, FIELDS["raw"]),
    "JobName": (10, FIELDS["name"]),
    "User": (9, FIELDS["user"]),
    "Partition": (10, FIELDS["partition"]),
    "Account": (10, FIELDS["account"]),
    "QOS": (10, FIELDS["qos"]),
    "Comment": (14, FIELDS["comment"]),
    "Cluster": (10, lambda row: row.job.lab.settings["cluster"]),
    "Priority": (10, FIELDS["priority"]),
    "State": (10, lambda row: row.state),
    "Reason": (22, lambda row: row.reason),
    "ExitCode": (8, FIELDS["exit"]),
    "DerivedExitCode": (15, FIELDS["exit"]),
    "Submit": (19, FIELDS["submit"]),
    "Start": (19, lambda row: moment_text(row.view["started_at"])),
    "End": (19, lambda row: moment_text(row.view["finished_at"])),
    "Elapsed": (10, lambda row: clock_text(row.elapsed_s)),
    "ElapsedRaw": (10, lambda row: row.elapsed_s),
    "Timelimit": (10, lambda row: row.time_left()),
    "TimelimitRaw": (12, lambda row: ceil(row.job.request["timeout_s"] / 60) or "UNLIMITED"),
    "CPUTime": (10, lambda row: clock_text(row.elapsed_s * row.job.request["cpus"] * row.job.nodes)),
    "CPUTimeRAW": (10, lambda row: int(row.elapsed_s * row.job.request["cpus"] * row.job.nodes)),
    "TotalCPU": (10, _total_cpu),
    "NodeList": (15, lambda row: row.hosts or "None assigned"),
    "NNodes": (8, FIELDS["nodes"]),
    "AllocCPUS": (10, FIELDS["cpus"]),
    "AllocNodes": (10, FIELDS["nodes"]),
    "NCPUS": (10, FIELDS["cpus"]),
    "ReqCPUS": (8, FIELDS["cpus"]),
    "ReqMem": (10, _memory),
    "ReqTRES": (10, _tres),
    "AllocTRES": (10, _tres),
    "MaxRSS": (10, _max_rss),
    "WorkDir": (20, lambda row: row.job.directory),
    "WCKey": (10, lambda row: row.job.tag("wckey")),
    "Constraints": (19, lambda row: row.job.tag("slurm-constraint")),
    "Licenses": (10, lambda row: row.job.tag("slurm-licenses")),
    "Reservation": (20, lambda row: row.job.tag("slurm-reservation")),
    "Restarts": (8, FIELDS["restarts"]),
    "ReqNodes": (8, FIELDS["nodes"]),
}
#: The other fields of Slurm's manual. They are empty, as Slurm leaves what it has not measured.
_EMPTY = (
    "AveCPU", "AveRSS", "AveVMSize", "MaxVMSize", "MaxDiskRead", "MaxDiskWrite", "NTasks", "SystemCPU", "UserCPU",
    "Group", "AdminComment", "AssocID", "AveCPUFreq", "AveDiskRead", "AveDiskWrite", "AvePages", "BlockID",
    "ConsumedEnergy", "ConsumedEnergyRaw", "Container", "DBIndex", "Eligible", "Exclusive", "Extra", "FailedNode",
    "Flags", "GID", "Layout", "MaxPages", "McsLabel", "MinCPU", "OriginalSLUID", "OverSubscribe", "Planned",
    "PlannedCPU", "PlannedCPURAW", "QOSRAW", "QOSREQ", "ReqCPUFreq", "ReqCPUFreqGov", "ReqCPUFreqMax", "ReqCPUFreqMin",
    "ReqReservation", "ReservationId", "Reserved", "ResvCPU", "ResvCPURAW", "SegmentSize", "SLUID", "StdErr", "StdIn",
    "StdOut", "SubmitLine", "Suspended", "SystemComment", "UID", "WCKeyID",
    *(f"{extreme}{place}" for extreme in ("MaxDiskRead", "MaxDiskWrite", "MaxPages", "MaxRSS", "MaxVMSize", "MinCPU")
      for place in ("Node", "Task")),
    *(f"TRESUsage{way}{what}" for way in ("In", "Out")
      for what in ("Ave", "Max", "MaxNode", "MaxTask", "Min", "MinNode", "MinTask", "Tot")),
)  # fmt: skip
_NOT_OF_STEPS = ("User", "Partition", "QOS", "Comment", "Priority", "Reason", "Timelimit", "ReqMem", "ReqTRES")


def main(lab: Lab, options: dict[str, str], words: list[str]) -> int:
    """List your jobs since midnight, or those of --jobs, with how they ended and what they used."""
    if words:
        raise ValueError(f"Unknown arguments: {' '.join(words)}")
    if "helpformat" in options:
        click.echo("\n".join(sorted(_FIELDS)))
        return 0
    units = options.get("units", "").upper()
    units = units or ("M" if "noconvert" in options else "")
    if units not in ("", *"KMGTP"):
        raise ValueError("--units takes K, M, G, T or P")
    fields = [_completed(field) for field in columns.parse_fields(_format(options))]
    names = [field.name for field in fields]
    table = []
    rows = _rows(lab, options)
    if "duplicates" in options and any(FIELDS["restarts"](row) for row in rows):
        raise ValueError("--duplicates is not supported for jobs that were started again; see: depalmactl show JOB")
    for row in rows:
        if ".batch" not in options.get("jobs", ""):
            table.append([_cell(row, name, units, of_step=False) for name in names])
        if "allocations" not in options and row.state != "PENDING" and row.view["started_at"]:
            table.append([_cell(row, name, units, of_step=True) for name in names])
    for line in columns.accounting_lines(fields, table, options):
        click.echo(line)
    return 0


def _format(options: dict[str, str]) -> str:
    """Returns the list of fields to print, from the options, SACCT_FORMAT or the default."""
    given = options.get("format", "")
    if given.upper() == "ALL":
        given = ",".join(sorted([*_FIELDS, *_EMPTY]))
    fields = [given] if given else []
    if "brief" in options:
        fields += ["JobID", "State", "ExitCode"]
    if "long" in options:
        fields += _FIELDS
    return ",".join(fields) or os.environ.get("SACCT_FORMAT") or _DEFAULT


def _rows(lab: Lab, options: dict[str, str]) -> list[Row]:
    """Returns the rows that the options of sacct select: by default the caller's own jobs since midnight.

    It adds the filters `me` and `account` to `options`. A step's suffix in an id, as in `42.batch`, is ignored.
    """
    if not options.keys() & {"user", "allusers", "jobs"}:
        options["me"] = ""
    if "accounts" in options:
        options["account"] = options["accounts"]
    since = parse_past(options.get("starttime", "today"), time.time())
    until = parse_past(options["endtime"], time.time()) if "endtime" in options else None
    ids = re.sub(r"\.\w+", "", options.get("jobs", ""))
    rows = select(lab, ids, parse_states(options.get("state", "all")), options, since=since, until=until)
    return rows if "array" in options else collapsed(rows)


def _completed(field: AccountingField) -> AccountingField:
    """Returns the field whose name begins with the given abbreviation, with its default width. Errors: ValueError."""
    for name in (*_FIELDS, *_EMPTY):
        if name.lower().startswith(field.name.lower()):
            return AccountingField(name, field.width or (_FIELDS[name][0] if name in _FIELDS else 0))
    raise ValueError(f'Invalid field requested: "{field.name}"; see: sacct --helpformat')


def _cell(row: Row, name: str, units: str, *, of_step: bool) -> str:
    """Returns a field of a job, or of its step `batch`, which has the measured memory."""
    if name in _EMPTY or (name in _NOT_OF_STEPS if of_step else name == "MaxRSS"):
        return ""
    text = clean(str(_FIELDS[name][1](row)))
    if units and text and name in ("MaxRSS", "ReqMem"):
        return f"{parse_memory(text) / parse_memory(f'1{units}'):.2f}".removesuffix(".00") + units
    if of_step and name.startswith("Job"):
        return "batch" if name == "JobName" else f"{text}.batch"
    return text
