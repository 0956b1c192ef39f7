"""`sinfo`: lists groups as partitions, and the states of their hosts."""

from __future__ import annotations

import os
import re
import time
from collections import Counter
from collections.abc import Iterator
from typing import TYPE_CHECKING, NamedTuple

import click

from depalma.ctl.slurm import columns
from depalma.ctl.slurm.columns import Column
from depalma.ctl.slurm.host_lists import parse_hosts
from depalma.ctl.slurm.lab import Lab
from depalma.ctl.slurm.options import OptionTable
from depalma.ctl.slurm.rows import moment_text
from depalma.model.submission.slurm_scripts import DEFAULT_PARTITION

if TYPE_CHECKING:
    from depalma.client.routes.json_types import HostViewJson

OPTIONS = OptionTable(
    """a:all M:clusters= d:dead e:exact o:format= O:Format= help R:list-reasons local l:long noconvert N:Node n:nodes=
    h:noheader p:partition= r:responding S:sort= t:states= s:summarize usage V:version""",
    variables="SINFO_PARTITION=partition SINFO_SORT=sort",
)
_FORMATS = {
    ("list-reasons",): "%20E %9u %19H %N",
    ("Node", "long"): "%#N %.6D %#P %.11T %.4c %.8z %.6m %.8d %.6w %.8f %20E",
    ("Node",): "%#N %.6D %#P %6t",
    ("summarize",): "%#P %.5a %.10l %.16F  %N",
    ("long",): "%#P %.5a %.10l %.10s %.4r %.8h %.10g %.6D %.11T %N",
    (): "%#P %.5a %.10l %.6D %.6t %N",
}
_SHORT = {"allocated": "alloc", "mixed": "mix", "draining": "drng", "drained": "drain", "idle": "idle", "down": "down"}
#: Columns that sum up hosts; hosts that are equal in all others share a line.
_SUMS = "NDAFC"


class Line(NamedTuple):
    partition: str
    hosts: list[HostViewJson]

    @property
    def host(self) -> HostViewJson:
        return self.hosts[0]


def _state(host: HostViewJson) -> str:
    """Returns the state of a host by Slurm's long name."""
    if host["state"] in ("lost", "down", "suspect"):
        return "down"
    if host["state"] not in ("up", "lagging"):
        return "draining" if host["running"] else "drained"
    if host["running"] >= host["slots"]:
        return "allocated"
    return "mixed" if host["running"] else "idle"


def _works(host: HostViewJson) -> bool:
    """Returns whether a host is in service: neither down, nor draining, nor drained."""
    return _state(host) in ("allocated", "mixed", "idle")


def _node_counts(line: Line) -> str:
    """Returns the line's nodes as `allocated/idle/other/total`."""
    states = Counter(map(_state, line.hosts))
    other = states["down"] + states["drained"]
    return f"{states.total() - states['idle'] - other}/{states['idle']}/{other}/{states.total()}"


def _cpu_counts(line: Line) -> str:
    """Returns the line's CPUs as `allocated/idle/other/total`."""
    total = sum(host["slots"] for host in line.hosts)
    used = sum(min(host["running"], host["slots"]) for host in line.hosts)
    idle = sum(max(0, host["slots"] - host["running"]) for host in line.hosts if _works(host))
    return f"{used}/{idle}/{total - used - idle}/{total}"


def _resources(line: Line) -> str:
    """Returns the column GRES: a host's GPUs and other countable resources, such as `gpu:2,matlab:1`."""
    counts = {"gpu": line.host["gpus"], **line.host["resources"]}
    return ",".join(f"{name}:{count}" for name, count in counts.items() if count) or "(null)"


_COLUMNS: dict[str, Column[Line]] = {
    "P": Column("partition", "PARTITION", lambda line: line.partition + "*" * (line.partition == DEFAULT_PARTITION)),
    "R": Column("partitionname", "PARTITION", lambda line: line.partition),
    "a": Column("available", "AVAIL", lambda line: "up"),
    "l": Column("time", "TIMELIMIT", lambda line: "infinite"),
    "L": Column("defaulttime", "DEFAULTTIME", lambda line: "n/a"),
    "s": Column("size", "JOB_SIZE", lambda line: 1),
    "r": Column("root", "ROOT", lambda line: "no"),
    "h": Column("oversubscribe", "OVERSUBSCRIBE", lambda line: "NO"),
    "g": Column("groups", "GROUPS", lambda line: "all"),
    "D": Column("nodes", "NODES", lambda line: len(line.hosts)),
    "N": Column("nodelist", "NODELIST", lambda line: ",".join(host["name"] for host in line.hosts)),
    "n": Column("nodehost", "HOSTNAMES", lambda line: line.host["name"]),
    "t": Column("statecompact", "STATE", lambda line: _SHORT[_state(line.host)]),
    "T": Column("statelong", "STATE", lambda line: _state(line.host)),
    "A": Column("nodeai", "NODES(A/I)", lambda line: _node_counts(line).rsplit("/", 2)[0]),
    "F": Column("nodeaiot", "NODES(A/I/O/T)", _node_counts),
    "C": Column("cpusstate", "CPUS(A/I/O/T)", _cpu_counts),
    "c": Column("cpus", "CPUS", lambda line: line.host["slots"]),
    "z": Column("socketcorethread", "S:C:T", lambda line: f"1:{line.host['slots']}:1"),
    "m": Column("memory", "MEMORY", lambda line: line.host["memory_bytes"] >> 20),
    "d": Column("disk", "TMP_DISK", lambda line: 0),
    "w": Column("weight", "WEIGHT", lambda line: 1),
    "G": Column("gres", "GRES", _resources),
    "f": Column("features", "AVAIL_FEATURES", lambda line: ",".join(line.host["labels"]) or "(null)"),
    "E": Column("reason", "REASON", lambda line: line.host["reason"] or "none"),
    "u": Column("user", "USER", lambda line: "Unknown"),
    "H": Column("timestamp", "TIMESTAMP", lambda line: moment_text(line.host["since"])),
    "U": Column("userlong", "USER", lambda line: "Unknown"),
    "b": Column("features_act", "ACTIVE_FEATURES", lambda line: ",".join(line.host["labels"]) or "(null)"),
    "e": Column("freemem", "FREE_MEM", lambda line: line.host["load"]["memory_available_bytes"] >> 20),
    "O": Column("cpusload", "CPU_LOAD", lambda line: f"{line.host['load']['load5']:.2f}"),
    "o": Column("nodeaddr", "NODE_ADDR", lambda line: line.host["address"] or line.host["name"]),
    "v": Column("version", "VERSION", lambda line: line.host["version"]),
    "X": Column("sockets", "SOCKETS", lambda line: 1),
    "Y": Column("cores", "CORES", lambda line: line.host["slots"]),
    "Z": Column("threads", "THREADS", lambda line: 1),
    "B": Column("maxcpuspernode", "MAX_CPUS_PER_NODE", lambda line: "UNLIMITED"),
    "I": Column("priorityjobfactor", "PRIO_JOB_FACTOR", lambda line: 1),
    "p": Column("prioritytier", "PRIO_TIER", lambda line: 1),
    "M": Column("preemptmode", "PREEMPT_MODE", lambda line: "REQUEUE"),
    "S": Column("allocnodes", "ALLOCNODES", lambda line: "all"),
    "V": Column("cluster", "CLUSTER", lambda line: "N/A"),
    "i": Column("reservation", "RESERVATION", lambda line: ""),
}


def main(lab: Lab, options: dict[str, str], words: list[str]) -> int:
    """List the groups of hosts as partitions, and `all`."""
    if words:
        raise ValueError(f"Unrecognized option: {words[0]}")
    form = options.get("format") or columns.from_names(options.get("Format", ""), _COLUMNS)
    form = form or os.environ.get("SINFO_FORMAT") or next(_FORMATS[key] for key in _FORMATS if options.keys() >= {*key})
    form = columns.expanded(form, _COLUMNS)
    letters = [letter for letter in columns.letters_of(form, _COLUMNS) if letter not in _SUMS]
    letters += "n" * ("Node" in options)
    merged: dict[tuple[object, ...], tuple[str, dict[str, HostViewJson]]] = {}
    for line in _chosen(lab, options):
        key = tuple(_COLUMNS[letter].value(line) for letter in letters)
        merged.setdefault(key, (line.partition, {}))[1][line.host["name"]] = line.host
    rows = [Line(partition, list(hosts.values())) for partition, hosts in merged.values()]
    columns.sort(rows, options.get("sort", "N" if "Node" in options else "R"), _COLUMNS)
    if "long" in options and "noheader" not in options:
        click.echo(time.ctime())
    for text in columns.lines(rows, form, _COLUMNS, header="noheader" not in options):
        click.echo(text)
    return 0


def _chosen(lab: Lab, options: dict[str, str]) -> Iterator[Line]:
    """Yields a line for each partition of each host that passes the filters of sinfo.

    A host's partitions are `all`, its groups, and those that the cluster's setting `slurm` translates to its groups.
    """
    translated = {
        key.removeprefix("partition="): set(re.findall(r"--group[ =](\S+)", text))
        for key, text in lab.settings["translations"].items()
        if key.startswith("partition=")
    }
    names = set(parse_hosts(options.get("nodes", "")))
    states = set(options.get("states", "all").lower().split(","))
    for host in lab.hosts:
        state = _state(host)
        if (names and host["name"] not in names) or not states & {"all", state, _SHORT[state]}:
            continue
        if ("responding" if state == "down" else "dead") in options or ("list-reasons" in options and _works(host)):
            continue
        others = (name for name, groups in translated.items() if groups <= {*host["groups"]})
        for partition in (DEFAULT_PARTITION, *host["groups"], *others):
            if partition in options.get("partition", partition).split(","):
                yield Line(partition, [host])
