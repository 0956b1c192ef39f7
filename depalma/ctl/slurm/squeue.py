"""`squeue`: lists jobs that wait or run."""

from __future__ import annotations

import os
import time
from math import ceil

import click

from depalma.ctl.slurm import columns
from depalma.ctl.slurm.columns import Column
from depalma.ctl.slurm.host_lists import entries
from depalma.ctl.slurm.lab import Lab
from depalma.ctl.slurm.notation import clock_text, size_text
from depalma.ctl.slurm.options import OptionTable
from depalma.ctl.slurm.rows import ACTIVE, CODES, FIELDS, Row, collapsed, moment_text, parse_states, select

OPTIONS = OptionTable(
    """A:account= a:all r:array M:clusters= o:format= O:Format= help i:iterate= j:jobs= local l:long me n:name=
    noconvert w:nodelist= h:noheader p:partition= q:qos= S:sort= start t:states= usage u:user= users= V:version""",
    aliases="users=user",
    variables="""SQUEUE_ACCOUNT=account SQUEUE_ARRAY=array SQUEUE_NAMES=name SQUEUE_PARTITION=partition SQUEUE_QOS=qos
    SQUEUE_SORT=sort SQUEUE_STATES=states SQUEUE_USERS=user""",
)
_FORMATS = {
    "long": "%.18i %.9P %.8j %.8u %.8T %.10M %.9l %.6D %R",
    "start": "%.18i %.9P %.8j %.8u %.2t %.19S %.6D %20Y %R",
}
_DEFAULT = "%.18i %.9P %.8j %.8u %.2t %.10M %.6D %R"
_COLUMNS: dict[str, Column[Row]] = {
    "i": Column("jobarrayid", "JOBID", FIELDS["id"]),
    "A": Column("jobid", "JOBID", FIELDS["raw"]),
    "F": Column("arrayjobid", "ARRAY_JOB_ID", lambda row: row.job.id),
    "K": Column("arraytaskid", "ARRAY_TASK_ID", lambda row: row.indices.strip("[]") or "N/A"),
    "j": Column("name", "NAME", FIELDS["name"]),
    "u": Column("username", "USER", FIELDS["user"]),
    "P": Column("partition", "PARTITION", FIELDS["partition"]),
    "a": Column("account", "ACCOUNT", lambda row: FIELDS["account"](row) or "(null)"),
    "k": Column("comment", "COMMENT", lambda row: FIELDS["comment"](row) or "(null)"),
    "q": Column("qos", "QOS", FIELDS["qos"]),
    "t": Column("statecompact", "ST", lambda row: CODES[row.state]),
    "T": Column("state", "STATE", lambda row: row.state),
    "M": Column("timeused", "TIME", lambda row: clock_text(row.elapsed_s, short=True)),
    "l": Column("timelimit", "TIME_LIMIT", lambda row: row.time_left(short=True)),
    "L": Column("timeleft", "TIME_LEFT", lambda row: row.time_left(row.elapsed_s, short=True)),
    "V": Column("submittime", "SUBMIT_TIME", FIELDS["submit"]),
    "S": Column("starttime", "START_TIME", lambda row: moment_text(row.view["started_at"], "N/A")),
    "e": Column("endtime", "END_TIME", lambda row: moment_text(row.ends_at, "N/A")),
    "D": Column("numnodes", "NODES", FIELDS["nodes"]),
    "C": Column("numcpus", "CPUS", FIELDS["cpus"]),
    "c": Column("mincpus", "MIN_CPUS", lambda row: ceil(row.job.request["cpus"])),
    "m": Column("minmemory", "MIN_MEMORY", FIELDS["memory"]),
    "b": Column("tres-per-node", "TRES_PER_NODE", lambda row: _gpus(len(row.task["gpus"]))),
    "N": Column("nodelist", "NODELIST", lambda row: row.hosts),
    "B": Column("batchhost", "EXEC_HOST", lambda row: row.hosts.partition(",")[0] or "n/a"),
    "Y": Column("schednodes", "SCHEDNODES", lambda row: "(null)"),
    "r": Column("reason", "REASON", lambda row: row.reason),
    "R": Column("reasonlist", "NODELIST(REASON)", lambda row: row.hosts if row.reason == "None" else f"({row.reason})"),
    "Q": Column("prioritylong", "PRIORITY", FIELDS["priority"]),
    "p": Column("priority", "PRIORITY", FIELDS["priority"]),
    "o": Column("command", "COMMAND", lambda row: row.job.command),
    "Z": Column("workdir", "WORK_DIR", lambda row: row.job.directory or "(null)"),
    "E": Column("dependency", "DEPENDENCY", lambda row: FIELDS["dependency"](row) or "(null)"),
    "f": Column("feature", "FEATURES", lambda row: row.job.tag("slurm-constraint") or "(null)"),
    "W": Column("licenses", "LICENSES", lambda row: row.job.tag("slurm-licenses") or "(null)"),
    "v": Column("reservation", "RESERVATION", lambda row: row.job.tag("slurm-reservation") or "(null)"),
    "w": Column("wckey", "WCKEY", lambda row: row.job.tag("wckey") or "(null)"),
    "n": Column("reqnodes", "REQ_NODES", lambda row: row.job.tag("slurm-nodelist")),
    "x": Column("excnodes", "EXC_NODES", lambda row: row.job.tag("slurm-exclude")),
    "y": Column("nice", "NICE", lambda row: -row.job.view["priority"]),
    # Users of the cluster are no accounts of the system.
    "U": Column("userid", "UID", lambda row: "N/A"),
    "g": Column("groupname", "GROUP", lambda row: "N/A"),
    "G": Column("groupid", "GROUP", lambda row: "N/A"),
    # What Slurm prints for a job that does not ask for these.
    "d": Column("mintmpdisk", "MIN_TMP_DISK", lambda row: 0),
    "h": Column("oversubscribe", "OVER_SUBSCRIBE", lambda row: "OK"),
    "H": Column("sockets", "SOCKETS_PER_NODE", lambda row: "*"),
    "I": Column("cores", "CORES_PER_SOCKET", lambda row: "*"),
    "J": Column("threads", "THREADS_PER_CORE", lambda row: "*"),
    "z": Column("sct", "S:C:T", lambda row: "*:*:*"),
    "O": Column("contiguous", "CONTIGUOUS", lambda row: 0),
    "X": Column("corespec", "CORE_SPEC", lambda row: "N/A"),
    "s": Column("selectjobinfo", "SELECT_JOBINFO", lambda row: ""),
}
_MEMORY_IN_M = _COLUMNS["m"]._replace(value=lambda row: size_text(row.job.request["memory_bytes"], "M"))


def main(lab: Lab, options: dict[str, str], words: list[str]) -> int:
    """List jobs that wait or run; with --states also those that have ended within the last hour."""
    if words:
        raise ValueError(f"Unrecognized option: {words[0]}")
    form = columns.expanded(_format(options), _COLUMNS)
    table = _COLUMNS | ({"m": _MEMORY_IN_M} if "noconvert" in options else {})
    states = parse_states(options.get("states") or ("PD" if "start" in options else ",".join(ACTIVE)))
    ids, header = options.get("jobs", ""), "noheader" not in options
    if not options.get("iterate", "1").lstrip("0").isdecimal():
        raise ValueError("--iterate takes a number of seconds above 0")
    while True:
        rows = select(lab, ids, states, options)
        if not rows and len(entries(ids)) == 1 and not select(lab, ids, CODES, {}):
            raise ValueError("Invalid job id specified")
        rows = rows if "array" in options else collapsed(rows)
        columns.sort(rows, options.get("sort", "P,t,-p"), _COLUMNS)
        if header and options.keys() & {"long", "iterate"}:
            click.echo(time.ctime())
        for line in columns.lines(rows, form, table, header=header):
            click.echo(line)
        if "iterate" not in options:
            return 0
        click.echo()
        time.sleep(int(options["iterate"]))


def _format(options: dict[str, str]) -> str:
    """Returns the format of the table.

    Any option that chooses the columns wins over both variables, which is why `OPTIONS` does not list the variables.
    """
    return (
        options.get("format")
        or columns.from_names(options.get("Format", ""), _COLUMNS)
        or next((form for name, form in _FORMATS.items() if name in options), "")
        or os.environ.get("SQUEUE_FORMAT")
        or columns.from_names(os.environ.get("SQUEUE_FORMAT2", ""), _COLUMNS)
        or _DEFAULT
    )


def _gpus(count: int) -> str:
    return f"gres:gpu:{count}" if count else "N/A"
