"""Reads and checks the cluster file: masters, hosts and settings.

Unknown keys are errors. Messages name the file, the field, the value and what is allowed. The comments of the fields
are written for administrators, since bin/make_configuration_page.py makes docs/configuration.md of them.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import msgspec
from msgspec import Struct

from depalma.common.files import whole_files, yaml_files, yaml_shapes
from depalma.common.security.certificates import CA_FILE, CA_WANTS_TLS, member_file
from depalma.common.security.pem_files import read_pem
from depalma.errors import ConfigError
from depalma.model import MasterAddress
from depalma.model.machines.gpus import MAX_GPUS
from depalma.model.machines.hosts import host_and_port
from depalma.model.machines.lease import LeaseTimes, SurvivalRule, lease_times
from depalma.model.machines.owner_policy import BadOwnerPolicy, OwnerPolicy, check
from depalma.model.submission import mail
from depalma.model.text import saved_text
from depalma.model.text.names import with_normalised_names

_NAME = re.compile(r"^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$")
#: Values of `api_tls`: the port accepts plain HTTP unless it is `on`, and TLS unless it is `off`.
API_TLS = ("auto", "off", "allow", "prefer", "on")
#: With these values, masters use https for each other and in their URLs.
SPEAKS_TLS = ("prefer", "on")
#: Names that custom resources cannot have (the state checks the same), as these are counted anyway.
COUNTED_ANYWAY = frozenset({"memory", "memory_bytes", "gpu", "gpus", "slots", "cpus"})
_NAME_RULE = "letters, digits, '.', '_', '-', at most 63, no leading sign"
#: Keys that people know from other programs, and those of ours that they may mean.
_MEANT: dict[str, tuple[str, ...]] = {
    **dict.fromkeys(("cpus", "cpu", "cores", "threads"), ("slots",)),
    **dict.fromkeys(("address", "addr", "hostname", "ip"), ("host",)),
    **dict.fromkeys(("user", "username", "login"), ("ssh",)),
    **dict.fromkeys(("directory", "path", "data_dir"), ("dir",)),
    **dict.fromkeys(("nodes", "workers", "agents", "workstations"), ("hosts",)),
    "name": ("id", "cluster"),
    "id": ("name",),
}
#: A file that states 30 days differs from one that omits the setting (`Settings.results_last`). So the default is
#: longer by less than a nanosecond, which survives every encoding. None cannot be the default, as users' code needs
#: a number.
_UNSTATED_HISTORY_DAYS = math.nextafter(30.0, math.inf)


class MasterConfig(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """One master replica."""

    id: str  #: its name: up to 63 letters, digits, `.`, `_` and `-`
    host: str  #: the name or address by which agents, clients and the other masters reach it
    port: int = 7070  #: its public port, for the API, agents, the web UI and metrics
    raft_port: int = 7071  #: the port on which only the other masters talk to it
    dir: str  #: its directory. Use a local disk: every write is synced here before it is acknowledged
    ssh: str = ""  #: how `ssh` reaches its machine: `ann@head`, `ssh://ann@head:2222` or an alias; empty = `host`

    @property
    def directory(self) -> Path:
        """Returns the directory of its state, with `~` expanded."""
        return Path(self.dir).expanduser()


class HostConfig(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True, omit_defaults=True):
    """One workstation. Defaults are not written, since the previous release refuses a file with a new key."""

    name: str  #: its name, in the same alphabet as a master's `id`
    host: str = ""  #: its address, which only `cluster up` needs
    slots: int = 0  #: how many tasks run at once; 0 = as many as the agent has CPUs
    groups: tuple[str, ...] = ()  #: the groups that it belongs to; `--group` sends a job there
    labels: dict[str, str] = {}  #: free `key: value` pairs that jobs can ask for
    priority: int = 0  #: hosts with a higher number get work first
    gpus: int = 0  #: the most GPUs that it offers; 0 = all that its agent finds
    #: the agent's directory, all of which must be on one file system; empty = `~/.local/state/depalma/agent-NAME`,
    #: which must be on a local disk
    dir: str = ""
    owner: OwnerPolicy = OwnerPolicy()  #: when tasks may run there, and what happens when its owner returns
    ssh: str = ""  #: how `ssh` reaches its machine; empty = `host`
    resources: dict[str, int] = {}  #: other countable resources, such as `{licence: 2}`
    #: it takes jobs of personal tokens even without a sandbox; see docs/operations/isolation.md
    allow_no_sandbox: bool = False

    @property
    def directory(self) -> Path:
        """The agent's directory, for a process on its machine."""
        return Path(self.dir or f"~/.local/state/depalma/agent-{self.name}").expanduser()


class Settings(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The settings of a cluster; the defaults suit a local network."""

    #: an agent that has heard no leader for this long kills its tasks, except long ones; see docs/outages.md. A shorter
    #: lease restarts lost work sooner, but lets brief network failures kill running work. An agent keeps the lease with
    #: which it started
    lease_s: float = 10.0
    #: masters move the work of a silent agent after `lease_s * (1 + lease_margin)`; the margin allows for clocks that
    #: run at different rates
    lease_margin: float = 0.25
    survive_share: float = 0.25  #: a task goes on without a leader for this share of the time that it has run
    survive_max_s: float = 1800.0  #: and at most for this long, unless its job has `--survive`
    heartbeat_s: float = 0.0  #: the interval of agents' heartbeats, from 0.05 to a third of `lease_s`; 0 = a tenth
    #: the election timeout is random between these two rising numbers, from 0.1 to 30. Raise them for slow networks
    election_s: tuple[float, float] = (0.3, 0.6)
    #: finished jobs stay this long in the masters' memory. Those with outputs, a checkpoint or returned values stay
    #: while there is room, but not if the file states this setting, even as 30; see docs/operations/storage.md
    history_days: float = _UNSTATED_HISTORY_DAYS
    #: and at most this many, besides those with `--keep`; the user who has the most loses first. While no majority of
    #: masters can archive them, up to a fifth more stay
    history_jobs: int = 100_000
    #: the archive keeps older jobs, without results and output, this long after their end, up to 100000; 0 = no archive
    archive_days: float = 100_000.0
    #: and at most this much, at least 1 MiB. The user who takes the most loses first, and curves take up to half
    archive_bytes: int = 2 * 1024 * 1024 * 1024
    #: an open job, such as an executor's, is closed when it has been idle for this long
    open_job_idle_s: float = 86_400.0
    max_body_bytes: int = 8 * 1024 * 1024  #: the largest body of an API request, except for blobs
    max_blob_bytes: int = 2 * 1024 * 1024 * 1024  #: the largest blob that masters keep; larger ones are kept on hosts
    #: what blobs of 1 MiB or more may take on each master; further ones are kept on hosts. 0 = a quarter of the
    #: leader's disk
    master_data_bytes: int = 0
    #: what blobs, data sets, environments and users' homes may take on each host; 0 = a quarter of its disk
    host_data_bytes: int = 0
    copies: int = 2  #: how many hosts keep a blob that the masters do not have
    #: `list`, `read` or `change`: what users may do with the jobs and data sets of others; see docs/operations/users.md
    others: str = "list"
    on_cut_off: str = "rejoin"  #: `rejoin` or `exit`: what an agent does after it has lost contact and killed its tasks
    snapshot_every_entries: int = 20_000  #: log entries between two snapshots of a master
    #: captured output of an attempt, for each of stdout and stderr; of more, the beginning and the end are kept
    output_limit_bytes: int = 256 * 1024 * 1024
    #: captured output and the files that tasks leave stay on their host this long, up to 36500
    output_keep_days: float = 30.0
    #: and at most this much on each host, apart from named and fresh files. What would expire first is removed first
    output_keep_bytes: int = 10 * 1024**3
    #: replaces `output_keep_days` for jobs with these tags, as in `{audit: 365, scratch: 1}`. The longest match counts
    output_keep_tag_days: dict[str, float] = {}
    #: a host that makes no progress in the code log for this long is `lagging`; from 0.1 to `code_kick_s`
    code_lag_s: float = 5.0
    code_kick_s: float = 300.0  #: after this long it is `kicked`, and gets no tasks until it has caught up
    environments_kept: int = 3  #: how many unused environments of `code add --requirements` an agent keeps
    blob_grace_s: float = 600.0  #: a blob that nothing names is deleted after this long, but never before three leases
    #: `auto`, `off`, `allow`, `prefer` or `on`: whether the masters' API speaks TLS; see
    #: docs/operations/certificates.md
    api_tls: str | bool = "auto"
    run_as: str = "agent"  #: `agent` or `person`: under whose account tasks run; see docs/operations/isolation.md
    #: directories in the home of the agent's account or in the host's `/tmp`, `/var/tmp` or `/dev/shm` that users'
    #: tasks may use, and any that tasks in an image are to see. Each begins with `/` or `~/`
    shared_folders: tuple[str, ...] = ()
    #: directories with software of the hosts, besides `/usr`, `/opt` and the like, that tasks with `--reuse` and in
    #: sandboxes may read. A change in them runs no task again. Each begins with `/` or `~/`
    software_folders: tuple[str, ...] = ()
    smtp: str = ""  #: `HOST` or `HOST:PORT` of the server that takes mail about jobs; empty = no mail
    smtp_tls: bool = True  #: whether mail needs STARTTLS and a valid certificate; otherwise it goes in plain text
    #: the sender of that mail, whose domain is also that of recipients without one; empty = `depalma@` and the leader's
    #: host name
    mail_from: str = ""
    #: for a directive such as `partition=gpu`, the options of `submit` that it means in this lab; see docs/slurm.md
    slurm: dict[str, str] = {}
    health: str = ""  #: a shell command; a host on which it fails gets no work. See docs/operations/health.md
    #: mounts that must answer, and not be empty, on every host. Each begins with `/` or `~/`
    health_folders: tuple[str, ...] = ()
    health_interval_s: float = 30.0  #: how often hosts are checked, and how long a check may take
    backup_every_s: float = 3600.0  #: each master saves a backup this often, at most once a second; 0 = never
    #: a second place for backups, which exists on the masters' machines and begins with `/` or `~/`; see
    #: docs/operations/backup.md
    backup_dir: str = ""
    backup_days: int = 7  #: one backup of each of so many days is kept, besides the newest three
    backup_bytes: int = 4 * 1024**3  #: what the older backups may add to the size of the newest
    backup_secrets: bool = True  #: whether backups hold the master's tokens and keys, and the variables of jobs
    #: whether tasks that ask for no GPU see none. Unset, it is on, except in clusters that began before 0.4; `doctor`
    #: says which holds
    hide_gpus: bool | None = None

    def __post_init__(self) -> None:
        """Accepts booleans for `api_tls`, as YAML reads the words on and off as true and false."""
        if isinstance(self.api_tls, bool):
            msgspec.structs.force_setattr(self, "api_tls", "on" if self.api_tls else "off")

    @property
    def results_last(self) -> bool:
        """Whether jobs with results stay beyond `history_days`, as they do unless the cluster file states that.

        The default of `history_days` is a value that no file states, so comparing with it tells the two cases apart.
        """
        return self.history_days == _UNSTATED_HISTORY_DAYS

    def stated(self) -> dict[str, Any]:
        """Returns the settings that differ from their defaults, which is all that a cluster file has to state."""
        defaults = msgspec.to_builtins(Settings())
        return {name: value for name, value in msgspec.to_builtins(self).items() if value != defaults[name]}

    @property
    def lease_times(self) -> LeaseTimes:
        """Returns all times that depend on the lease."""
        return lease_times(self.lease_s, self.lease_margin, self.heartbeat_s)

    @property
    def survival(self) -> SurvivalRule:
        """The rule for how long a running attempt may go on while its host reaches no leader."""
        return SurvivalRule(self.survive_share, self.survive_max_s)


class ClusterConfig(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The contents of the cluster file."""

    cluster: str = "depalma"  #: the cluster's name, which its certificates contain
    #: 1, 3 or 5 masters. They found the cluster, and can be changed later; see docs/operations/masters.md
    masters: tuple[MasterConfig, ...]
    hosts: tuple[HostConfig, ...] = ()  #: the first workstations; more can be added while the cluster runs
    secrets: str = "./secrets"  #: the directory of secrets, relative to this file; see docs/operations/install.md
    settings: Settings = Settings()  #: what holds for the whole cluster

    @property
    def scheme(self) -> str:
        """Returns the scheme of the masters' URLs."""
        return "https" if self.settings.api_tls in SPEAKS_TLS else "http"

    def url(self, master: MasterConfig | MasterAddress) -> str:
        """Returns the base URL of a master's API."""
        return f"{self.scheme}://{host_and_port(master.host, master.port)}"

    def master(self, master_id: str) -> MasterConfig:
        """Returns the master with an id. Errors: ConfigError, which lists the existing ones."""
        for master in self.masters:
            if master.id == master_id:
                return master
        raise ConfigError(
            f"no master {master_id!r} in the cluster file; there are: {_names(m.id for m in self.masters)}"
        )

    def host(self, name: str) -> HostConfig:
        """Returns the host with a name; one that was added at run time is not in the file and gets the defaults.

        Errors: ConfigError if the name is invalid.
        """
        for host in self.hosts:
            if host.name == name:
                return host
        if not _NAME.match(name):
            raise ConfigError(f"host name {name!r} given; allowed: {_NAME_RULE}")
        return HostConfig(name=name)


class Secrets(Struct, frozen=True, kw_only=True):
    """The contents of the directory `secrets`, whose files have mode 0600, and the directory 0700."""

    token: str  #: `token`: users and administrators, as bearer token of the API
    agent_token: str  #: `agent.token`: agents, as bearer token of /v1/agent and of blobs
    raft_secret: bytes  #: `raft.secret`: masters, for requests to each other over HTTP
    folder: Path  #: the directory, which also has the certificates

    def __repr__(self) -> str:
        """Leaves the secrets out of logs and tracebacks."""
        return f"Secrets({str(self.folder)!r})"


def _names(names: Iterable[str]) -> str:
    return ", ".join(names) or "none"


def load(path: Path) -> ClusterConfig:
    """Reads and checks a cluster file, and resolves `api_tls: auto`. Errors: ConfigError."""
    return resolved(parse(text_of(path), where=str(path)), path)


def text_of(path: Path) -> str:
    """Returns the text of a cluster file. Its comments may be in any encoding. Errors: ConfigError."""
    try:
        data = whole_files.read(path, whole_files.YAML_BYTES)
    except OSError as error:
        raise ConfigError(f"{path}: cannot be read: {error.strerror}") from error
    # An accent in a comment must not keep a master from starting. A file with one elsewhere is decoded strictly.
    text, marks = re.subn("[\udc80-\udcff]", "\ufffd", saved_text.decode(data, path, keep_bytes=True))
    if marks and "\ufffd" in repr(yaml_files.parse(text, Any, where=str(path))):
        return saved_text.decode(data, path)
    return text


def resolved(config: ClusterConfig, path: Path) -> ClusterConfig:
    """Replaces `api_tls: auto` by its meaning for a cluster file at this path, which its CA determines."""
    if config.settings.api_tls != "auto":
        return config
    wants_tls = CA_WANTS_TLS in _pem_of(secrets_folder(path, config) / CA_FILE)
    settings = msgspec.structs.replace(config.settings, api_tls="on" if wants_tls else "allow")
    return msgspec.structs.replace(config, settings=settings)


def _pem_of(file: Path) -> bytes:
    """Returns the text of a certificate file; no bytes if it cannot be read."""
    try:
        return read_pem(file).encode()
    except OSError:
        return b""


def parse(text: str, *, where: str = "cluster file") -> ClusterConfig:
    """Parses and checks the text of a cluster file. Errors: ConfigError, whose message begins with `where`."""
    raw = yaml_files.parse(text, ClusterConfig, where=where)
    try:
        config = with_normalised_names(msgspec.convert(raw, ClusterConfig))
    except msgspec.ValidationError as error:
        mismatch = next(yaml_shapes.mismatches(raw, ClusterConfig, "", _MEANT), error)
        raise ConfigError(f"{where}: {mismatch}") from error
    problem = _problem(config)
    if problem:
        raise ConfigError(f"{where}: {problem}")
    return config


def _problem(config: ClusterConfig) -> str:
    """Returns what is wrong with a configuration whose types are right; empty if nothing is."""
    if len(config.masters) not in (1, 3, 5):
        return f"masters: {len(config.masters)} given; allowed: 1, 3 or 5"
    for field, names in (
        ("masters.id", [m.id for m in config.masters]),
        ("hosts.name", [h.name for h in config.hosts]),
    ):
        for name in names:
            if not _NAME.match(name):
                return f"{field}: {name!r} given; allowed: {_NAME_RULE}"
        doubles = sorted({name for name in names if names.count(name) > 1})
        if doubles:
            return f"{field}: {doubles[0]!r} is given twice"
    for master in config.masters:
        if problem := _address_problem(master.host, master.ssh, required=True):
            return f"masters[{master.id}].{problem}"
        if master.host.count(":") == 1 or "[" in master.host:
            return f"masters[{master.id}].host: {master.host!r} given; allowed: a name or an address, no port or [ ]"
        if not master.dir:
            return f"masters[{master.id}].dir: '' given; allowed: the directory of its state"
    for host in config.hosts:
        if problem := _host_problem(host):
            return f"hosts[{host.name}].{problem}"
    for field, text in (("cluster", config.cluster), ("secrets", config.secrets)):
        if not text or not text.isprintable():
            return f"{field}: {text!r} given; allowed: a printable text that is not empty"
    endpoints = [(m.host, port) for m in config.masters for port in (m.port, m.raft_port)]
    for endpoint in endpoints:
        if not 1 <= endpoint[1] <= 65535:
            return f"masters.port: {endpoint[1]} given; allowed: 1 to 65535"
        if endpoints.count(endpoint) > 1:
            return f"masters: {endpoint[0]}:{endpoint[1]} is used twice"
    return _settings_problem(config.settings)


def _host_problem(host: HostConfig) -> str:
    """Returns what is wrong with a host.

    The limits are those of the state (state/handlers/host_lifecycle.py), which would refuse the host only when a master
    starts.
    """
    try:
        check(host.owner)
    except BadOwnerPolicy as wrong:
        return str(wrong)
    for field, number, low, high in (
        ("slots", host.slots, 0, 100_000),
        ("gpus", host.gpus, 0, MAX_GPUS),
        ("priority", host.priority, -1_000_000, 1_000_000),
        *((f"resources.{name}", number, 0, 1 << 50) for name, number in host.resources.items()),
    ):
        if not low <= number <= high:
            return f"{field}: {number} given; allowed: {low} to {high}"
    for field, names in (("groups", host.groups), ("resources", tuple(host.resources))):
        for name in names:
            if not _NAME.match(name) or (field == "resources" and name in COUNTED_ANYWAY):
                also = f", and not {', '.join(sorted(COUNTED_ANYWAY))}" if field == "resources" else ""
                return f"{field}: {name!r} given; allowed: {_NAME_RULE}{also}"
        if len(set(names)) < len(names) or len(names) > 100:
            return f"{field}: {list(names)} given; allowed: at most 100, each once"
    if len(host.labels) > 100 or any(len(key) + len(value) > 1000 for key, value in host.labels.items()):
        return f"labels: {len(host.labels)} given; allowed: at most 100 of at most 1000 characters"
    return _address_problem(host.host, host.ssh, required=False)


def _address_problem(host: str, ssh: str, *, required: bool) -> str:
    """Returns what is wrong with a machine's address; ssh would take a leading '-' for an option."""
    for field, text in (("host", host), ("ssh", ssh)):
        wrong = text.startswith("-") or not text.isprintable() or " " in text or len(text) > 255
        if wrong or (required and field == "host" and not text):
            return f"{field}: {text!r} given; allowed: a name or an address, with no space and no leading '-'"
    return ""


#: The allowed ranges of settings that do not depend on others.
LIMITS: dict[str, tuple[float, float]] = {
    "lease_s": (0.5, 3600),
    "lease_margin": (0.15, 10),
    "survive_share": (0, 100),
    "survive_max_s": (0, 30 * 86_400),
    "history_days": (0, 100_000),
    "history_jobs": (0, 10**9),
    "open_job_idle_s": (60, 1e9),
    "max_body_bytes": (4096, 1 << 30),
    "max_blob_bytes": (4096, 1 << 50),
    "master_data_bytes": (0, 1 << 50),
    "host_data_bytes": (0, 1 << 50),
    "copies": (1, 100),
    "snapshot_every_entries": (1, 10**9),
    "output_limit_bytes": (0, 1 << 50),
    "output_keep_bytes": (1 << 20, 1 << 50),
    "code_kick_s": (0.1, 1e9),
    "environments_kept": (1, 1000),
    "blob_grace_s": (60, 1e9),
    "health_interval_s": (1, 86_400),
    "backup_days": (0, 1000),
    "backup_bytes": (0, 1 << 50),
}


def _settings_problem(settings: Settings) -> str:
    """Returns a message about the first setting that is out of its range or contradicts another; empty if none."""
    for field, (low, high) in LIMITS.items():
        value = getattr(settings, field)
        if not low <= value <= high:
            return f"settings.{field}: {value} given; allowed: {low:.16g} to {high:.16g}"
    if settings.others not in ("change", "read", "list"):
        return f"settings.others: {settings.others!r} given; allowed: change, read, list"
    if settings.on_cut_off not in ("exit", "rejoin"):
        return f"settings.on_cut_off: {settings.on_cut_off!r} given; allowed: exit, rejoin"
    if settings.api_tls not in API_TLS:
        return f"settings.api_tls: {settings.api_tls!r} given; allowed: {', '.join(API_TLS)}"
    if settings.run_as not in ("agent", "person"):
        return f"settings.run_as: {settings.run_as!r} given; allowed: agent, person"
    if settings.smtp and mail.server_of(settings.smtp) is None:
        return f"settings.smtp: {settings.smtp!r} given; allowed: HOST or HOST:PORT"
    if settings.mail_from and not ("@" in settings.mail_from and mail.is_address(settings.mail_from)):
        return f"settings.mail_from: {settings.mail_from!r} given; allowed: an address such as cluster@example.org"
    for field in ("shared_folders", "software_folders", "health_folders"):
        for directory in getattr(settings, field):
            if not directory.startswith(("/", "~/")) or not directory.isprintable():
                return f"settings.{field}: {directory!r} given; allowed: paths that begin with / or ~/"
    if "\0" in settings.health:
        return f"settings.health: {settings.health!r} given; allowed: a command of the shell"
    if settings.backup_every_s and not 1 <= settings.backup_every_s <= 1e9:
        return f"settings.backup_every_s: {settings.backup_every_s} given; allowed: 0 (never), or 1 to 1000000000"
    if settings.backup_dir and not (settings.backup_dir.startswith(("/", "~/")) and settings.backup_dir.isprintable()):
        return f"settings.backup_dir: {settings.backup_dir!r} given; allowed: a path that begins with / or ~/"
    if settings.heartbeat_s and not 0.05 <= settings.heartbeat_s <= settings.lease_s / 3:
        allowed = "0 (a tenth of lease_s), or 0.05 to a third of lease_s"
        return f"settings.heartbeat_s: {settings.heartbeat_s} given; allowed: {allowed}"
    disorder = settings.lease_times.problem()
    if disorder:
        return f"settings.lease_s, lease_margin, heartbeat_s: {disorder}"
    if not 0 <= settings.archive_days <= 100_000:
        return f"settings.archive_days: {settings.archive_days} given; allowed: 0 (no archive) to 100000"
    if settings.archive_bytes < 1024 * 1024:
        return f"settings.archive_bytes: {settings.archive_bytes} given; allowed: 1048576 (1 MiB) or more"
    for field, days in (
        ("output_keep_days", settings.output_keep_days),
        *((f"output_keep_tag_days[{tag}]", days) for tag, days in settings.output_keep_tag_days.items()),
    ):
        if not 0 < days <= 36_500:
            return f"settings.{field}: {days} given; allowed: more than 0, up to 36500"
    if not 0.1 <= settings.code_lag_s <= settings.code_kick_s:
        return f"settings.code_lag_s: {settings.code_lag_s} given; allowed: 0.1 to code_kick_s ({settings.code_kick_s})"
    low, high = settings.election_s
    if not 0.1 <= low < high <= 30:
        return f"settings.election_s: [{low}, {high}] given; allowed: two rising numbers from 0.1 to 30"
    return ""


def secrets_folder(file: Path, config: ClusterConfig) -> Path:
    """Returns the directory of secrets of a cluster file: relative to the file, with `~` expanded."""
    return file.absolute().parent / Path(config.secrets).expanduser()


def load_secrets(folder: Path, master_id: str, *, made_by: Path | str = "FILE") -> Secrets:
    """Reads the secrets of a master; `made_by` is the cluster file, for the advice in errors.

    Errors: ConfigError, which names missing files and the command that creates them, or a file that others can read.
    """
    tokens = {"token": "token", "agent_token": "agent.token", "raft_secret": "raft.secret"}
    names = [*tokens.values(), CA_FILE, member_file(master_id)]
    missing = [name for name in names if not (folder / name).exists()]
    if missing:
        advice = f"make what is missing with: depalmactl cluster init -f {made_by}"
        raise ConfigError(f"{folder}/ has no {', '.join(missing)}; {advice}")
    values = {field: _read_secret(folder / name) for field, name in tokens.items()}
    return Secrets(
        token=values["token"],
        agent_token=values["agent_token"],
        raft_secret=values["raft_secret"].encode(),
        folder=folder,
    )


def _read_secret(path: Path) -> str:
    """Returns the secret in a file. Errors: ConfigError if it is unreadable or too short, or others may read it."""
    try:
        if path.stat().st_mode & 0o077:
            raise ConfigError(f"{path}: others may read it; run: chmod 600 {path}")
        value = saved_text.secret_of(whole_files.read(path), path)
    except OSError as error:
        raise ConfigError(f"{path}: cannot be read: {error.strerror}") from error
    if len(value) < 32:
        raise ConfigError(f"{path}: too short for a secret ({len(value)} characters, at least 32)")
    return value


def read_agent_token(folder: Path) -> str:
    """Returns the agents' token, the only secret that an agent needs."""
    path = folder / "agent.token"
    try:
        return saved_text.secret_of(whole_files.read(path), path)
    except OSError as error:
        raise ConfigError(f"{path}: cannot be read: {error.strerror}") from error
