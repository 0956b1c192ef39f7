"""One command of every kind that is accepted and one that is refused, in a cluster that has a bit of everything.

A new kind of command goes into both tables here, and a new kind of event into the third.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from depalma import __version__, items
from depalma.master.state import commands as c
from depalma.master.state.pairs import Pairing, PairTable
from depalma.model import Dependency, HostFacts, JobSpec, MasterAddress, Payload, Report
from depalma.model.data.checkpoints import Checkpoint, CommitNote
from depalma.model.data.manifests import Manifest
from depalma.model.data.working_directory import DirectoryReport
from depalma.model.jobs import DataVersion, EachFile
from depalma.model.machines.gpus import Card
from depalma.model.software.code_tree import command_digest
from depalma.model.submission.job_changes import JobChanges

SECRET = "s" * 32
DIGEST = "a" * 64
INVITED = "1" * 64
NOTE = CommitNote(1, 0, "", 3, DIGEST, 9, 1.0, 1)
DRAIN_AT = 1000.0
TREE = Manifest.of([(bytes(32), 9)]).payload
FACTS = HostFacts(
    slots=2, cpus=2, memory_bytes=8 << 30, gpus=0, version=__version__, python="3.11", address="10.0.0.11"
)
SPEC = JobSpec(kind="command", argv=("true",), count=2)

Maker = Callable[[Any], c.AnyLogCommand]  #: of a bench on which `set_stage` ran


def set_stage(bench: Any) -> None:
    """h1 has one running and one assigned task of job 1; job 2 is open and held; job 3 failed on h2; jobs 4 and 5 are
    queued, 5 is a gang; h3 draining, h4 suspect; and there are code, a webhook, a schedule, an invitation and a
    master; job 6 is suspended, job 7 waits for its files to be found, and job 8 for its partners."""
    for name in ("h1", "h2", "h3", "h4"):
        bench.host(name, gpus=2, groups=("g", "old"))
    bench.submit(2, retries=1)
    bench.assign((1, 0, 1), (1, 1, 1))
    bench.start((1, 0, 1))
    bench.submit(1, open=True, hold=True, arguments=packed(1))
    bench.submit(1)
    bench.assign((3, 0, 1), host="h2")
    bench.finish((3, 0, 1), outcome="failed", host="h2", directory=DirectoryReport(files=1, names=("model",)))
    bench.ok(c.SetJobs("", (3,), bench.now, changes=JobChanges(keep=True)))
    bench.submit(2, backoff_s=5.0)
    bench.ok(c.DrainHost("", "h3", None, DRAIN_AT, awaits_copies=True))
    bench.ok(c.HostSuspect("h4", "h4-1", "quiet", bench.tick()))
    bench.ok(c.AddCode("", "pkg", "folder", DIGEST, 10, "ann", bench.tick()))
    bench.ok(c.AddWebhook("", "w", "http://10.0.0.1/x", ("*",), (), (), (), SECRET, 100, bench.tick()))
    bench.ok(c.AddSchedule("", "nightly", SPEC, "@daily", "UTC", bench.now + 60, bench.tick()))
    bench.ok(c.AddDataSet("", "images", "ann", TREE, 1, 2, bench.tick()))
    bench.ok(c.InviteHost("", INVITED, "h9", bench.now + 500, bench.tick()))
    bench.ok(c.ChangeMasters("", (MasterAddress("m1", "a", 1, 2),), bench.tick()))
    bench.ok(c.SetLimit("", "tag", "t", 1, bench.tick()))
    bench.ok(c.AddUser("", "ann", "user", (), "a" * 12, DIGEST, bench.now + 9000, bench.now))
    bench.submit(2, gang=2)
    bench.submit(1)
    bench.ok(c.AddSignIn("d" * 32, "a" * 12, "", bench.now + 9000, bench.now))
    bench.ok(c.SuspendJobs("", (6,), bench.tick(), "ann", "night"))
    bench.submit(each_file=EachFile(pattern="*", data=DataVersion("images", 1, TREE), tree=TREE))
    bench.submit(each_file=EachFile(paths=()), after=(Dependency(4, each=True, gives_tasks=True, by_name=True),))
    bench.submit(1, reuse=True)


def packed(count: int) -> Payload:
    """Returns arguments of so many tasks."""
    return Payload(inline=items.pack([b"x"] * count))


#: Accepted on the stage. Those that carry a request id carry this one.
AGAIN = "again"
ACCEPTED: dict[type[Any], Maker] = {
    c.SubmitJob: lambda b: c.SubmitJob(AGAIN, SPEC, b.now),
    c.SubmitGraph: lambda b: c.SubmitGraph(AGAIN, (SPEC, SPEC), b.now),
    c.AddTasks: lambda b: c.AddTasks(AGAIN, 2, packed(2), 2, b.now),
    c.AddFileTasks: lambda b: c.AddFileTasks(7, TREE, packed(2), 2, b.now),
    c.PairTasks: lambda b: c.PairTasks(8, Pairing((PairTable(4, (0, 0)),), packed(1), 1), b.now),
    c.CloseJob: lambda b: c.CloseJob(AGAIN, 2, b.now),
    c.CancelJobs: lambda b: c.CancelJobs(AGAIN, (1, 4), b.now, "ann"),
    c.CancelTasks: lambda b: c.CancelTasks(AGAIN, ((1, 0), (3, 0), (4, 0)), b.now, "ann"),
    c.ForgetJobs: lambda b: c.ForgetJobs((3,), b.now, "the store needed room"),
    c.HoldJobs: lambda b: c.HoldJobs(AGAIN, (4,), b.now),
    c.ReleaseJobs: lambda b: c.ReleaseJobs(AGAIN, (2,), b.now),
    c.SuspendJobs: lambda b: c.SuspendJobs(AGAIN, (1, 4), b.now, "ann", "night"),
    c.ResumeJobs: lambda b: c.ResumeJobs(AGAIN, (6,), b.now, "ann"),
    c.QueueMail: lambda b: c.QueueMail(b.now),
    c.CommitCheckpoint: lambda b: c.CommitCheckpoint(
        "h1", (1, 0, 1), b.fences.get((1, 0, 1), 0), Checkpoint(DIGEST, 9, 1), b.now
    ),
    c.AdoptCheckpoints: lambda b: c.AdoptCheckpoints(1, 0, 0, ((NOTE,),), b.now),
    c.RequeueTasks: lambda b: c.RequeueTasks(AGAIN, 1, (0,), b.now),
    c.ReachRungs: lambda b: c.ReachRungs("h1", (((1, 0, 1), ((-1, 0.5),)),), b.now),
    c.PruneTasks: lambda b: c.PruneTasks(AGAIN, ((1, 0),), b.now, "ann"),
    c.RemoveJobs: lambda b: c.RemoveJobs(AGAIN, (3,), b.now),
    c.RetryJobs: lambda b: c.RetryJobs(AGAIN, (3,), b.now),
    c.SetJobs: lambda b: c.SetJobs(AGAIN, (4,), b.now, priority=7),
    c.ExecTask: lambda b: c.ExecTask(AGAIN, 1, 0, ("sh", "-c", "ls"), b.now, "ann"),
    c.PassTime: lambda b: c.PassTime(b.now),
    c.AddSchedule: lambda b: c.AddSchedule(AGAIN, "weekly", SPEC, "@weekly", "UTC", b.now + 60, b.now),
    c.AddDataSet: lambda b: c.AddDataSet(AGAIN, "texts", "ann", TREE, 1, 2, b.now),
    c.RemoveDataSet: lambda b: c.RemoveDataSet(AGAIN, "images", "ann", b.now),
    c.SetDataSet: lambda b: c.SetDataSet(AGAIN, "images", "ann", ("all",), b.now),
    c.RemoveSchedule: lambda b: c.RemoveSchedule(AGAIN, "nightly", b.now),
    c.TickSchedule: lambda b: c.TickSchedule("nightly", due(b), due(b) + 60, True, due(b)),
    c.AssignTasks: lambda b: c.AssignTasks(1, "h2", "h2-1", ((4, 0, 1),), b.now, "because"),
    c.AssignGang: lambda b: c.AssignGang(1, (("h2", "h2-1", ((5, 0, 1), (5, 1, 1))),), b.now, "because"),
    c.StartTasks: lambda b: c.StartTasks("h1", "h1-1", ((1, 1, 1, b.now),), b.now),
    c.FinishTasks: lambda b: c.FinishTasks("h1", "h1-1", (Report(1, 0, 1, "succeeded"),), b.now),
    c.AddHost: lambda b: c.AddHost(AGAIN, "h5", ("g",), {"os": "x"}, 0, 2, 0, b.now),
    c.HostUp: lambda b: c.HostUp("h1", "h1-2", FACTS, b.now),
    c.HostSuspect: lambda b: c.HostSuspect("h1", "h1-1", "quiet", b.now),
    c.HostRecovered: lambda b: c.HostRecovered("h4", "h4-1", b.now),
    c.HostLost: lambda b: c.HostLost("h1", "h1-1", "silent", b.now),
    c.ExtendLeases: lambda b: c.ExtendLeases("h1", "h1-1", (((1, 0, 1), 60.0),), b.now),
    c.AwaitRoom: lambda b: c.AwaitRoom("h1", "h1-1", ((1, 0, 1),), b.now),
    c.SetStorageHolds: lambda b: c.SetStorageHolds((("over_quota", "user", "ann"),), b.now),
    c.RetireWorkers: lambda b: c.RetireWorkers("h1", ((1, 0, 1),), b.now),
    c.ReleaseWorkers: lambda b: c.ReleaseWorkers("h1", ((1, 0, 1),), b.now),
    c.LoseAttempts: lambda b: c.LoseAttempts("h1", "h1-1", ((1, 0, 1),), "silent", b.now),
    c.NoteCards: lambda b: c.NoteCards("h1", "h1-1", (Card("GPU-1", "A100", 1),), b.now),
    c.NoteEnvironments: lambda b: c.NoteEnvironments("h1", "h1-1", (f"@{DIGEST}",), (f"ann@{DIGEST}",), b.now),
    c.FailQueuedTasks: lambda b: c.FailQueuedTasks((2, 4, 5), "no such package", b.now),
    c.ReuseTasks: lambda b: c.ReuseTasks(b.state.next_job - 1, (0,), bytes(16), (), b.now),
    c.StoreLeftFiles: lambda b: c.StoreLeftFiles((3, 0, 1), TREE, b.now),
    c.SetHost: lambda b: c.SetHost(AGAIN, "h1", b.now, slots=3),
    c.RemoveHost: lambda b: c.RemoveHost(AGAIN, "h1", True, b.now, "ann"),
    c.DrainHost: lambda b: c.DrainHost(AGAIN, "h1", b.now + 5, b.now, "update", "ann"),
    c.NoteCopies: lambda b: c.NoteCopies("h3", DRAIN_AT, b.now),
    c.UndrainHost: lambda b: c.UndrainHost(AGAIN, "h3", b.now),
    c.SetGroup: lambda b: c.SetGroup(AGAIN, "g", ("h1",), b.now),
    c.AddToGroup: lambda b: c.AddToGroup(AGAIN, "new", ("h1",), b.now),
    c.RemoveGroup: lambda b: c.RemoveGroup(AGAIN, "old", (), False, b.now),
    c.SetOwner: lambda b: c.SetOwner(AGAIN, "h1", {"idle_s": 60.0}, b.now),
    c.NoteOwner: lambda b: c.NoteOwner("h1", "h1-1", "input", "suspended", True, b.now),
    c.InviteHost: lambda b: c.InviteHost(AGAIN, "2" * 64, "h8", b.now + 9, b.now),
    c.RevokeHost: lambda b: c.RevokeHost(AGAIN, "h1", DIGEST, b.now),
    c.JoinHost: lambda b: c.JoinHost(AGAIN, INVITED, "10.0.0.9", b.now),
    c.AddCode: lambda b: c.AddCode(
        AGAIN, "command", "command", command_digest(("true",), 5.0), 0, "ann", b.now, "", ("true",), 5.0
    ),
    c.AckCode: lambda b: c.AckCode("h1", "h1-1", 1, digest(b), "sig", b.now),
    c.FailCode: lambda b: c.FailCode("h1", "h1-1", 1, "no space", b.now),
    c.LagCode: lambda b: c.LagCode("h1", "h1-1", 0, "slow", True, b.now),
    c.ChangeMasters: lambda b: c.ChangeMasters(
        AGAIN, (MasterAddress("m1", "b", 1, 2), MasterAddress("m2", "a", 1, 2)), b.now
    ),
    c.NoteFailedBackup: lambda b: c.NoteFailedBackup("m1", "own", "the disk is full", b.now),
    c.SetLimit: lambda b: c.SetLimit(AGAIN, "user", "ann", 2, b.now),
    c.SetShare: lambda b: c.SetShare(AGAIN, "ann", 3.0, b.now),
    c.SetSchedulingPolicy: lambda b: c.SetSchedulingPolicy(AGAIN, b.now, 60.0, 100.0),
    c.AddUser: lambda b: c.AddUser(AGAIN, "ci", "user", ("ann",), "b" * 12, DIGEST, b.now + 99, b.now),
    c.SetUser: lambda b: c.SetUser(AGAIN, "ann", b.now, "viewer"),
    c.RemoveUser: lambda b: c.RemoveUser(AGAIN, "ann", b.now),
    c.AddToken: lambda b: c.AddToken(AGAIN, "ann", "c" * 12, DIGEST, b.now + 99, b.now),
    c.RevokeTokens: lambda b: c.RevokeTokens(AGAIN, "ann", "a" * 12, b.now),
    c.NoteTokenUses: lambda b: c.NoteTokenUses({"a" * 12: b.now, "gone": b.now}, b.now),
    c.AddSignIn: lambda b: c.AddSignIn("e" * 32, "shared", "ann", b.now + 99, b.now),
    c.EndSignIn: lambda b: c.EndSignIn(AGAIN, "d" * 32, b.now),
    c.SetHostUser: lambda b: c.SetHostUser(AGAIN, "h1", "ann", b.now),
    c.PauseHost: lambda b: c.PauseHost(AGAIN, "h1", b.now + 9, b.now, "ann"),
    c.UnpauseHost: lambda b: c.UnpauseHost(AGAIN, "h1", b.now),
    c.SetQuota: lambda b: c.SetQuota(AGAIN, "user", "ann", {"slots": 2.0}, b.now),
    c.AddWebhook: lambda b: c.AddWebhook(AGAIN, "x", "http://a", ("*",), (), (), (), SECRET, 9, b.now),
    c.SetWebhook: lambda b: c.SetWebhook(AGAIN, "w", b.now, url="http://b"),
    c.RemoveWebhook: lambda b: c.RemoveWebhook(AGAIN, "w", b.now),
    c.ReplayWebhook: lambda b: c.ReplayWebhook(AGAIN, "w", 1, True, b.now),
    c.TryWebhook: lambda b: c.TryWebhook(AGAIN, "w", b.now),
    c.DeliverWebhooks: lambda b: c.DeliverWebhooks((("w", epoch(b), 1, ""),), b.now),
}

#: Refused on the stage, for what they say.
REFUSED: dict[type[Any], Maker] = {
    c.SubmitJob: lambda b: c.SubmitJob(AGAIN, JobSpec(kind="command", argv=()), b.now),
    c.SubmitGraph: lambda b: c.SubmitGraph(AGAIN, (SPEC, JobSpec(kind="command", argv=())), b.now),
    c.AddTasks: lambda b: c.AddTasks(AGAIN, 3, packed(1), 1, b.now),
    c.AddFileTasks: lambda b: c.AddFileTasks(2, TREE, packed(2), 2, b.now),
    c.PairTasks: lambda b: c.PairTasks(8, Pairing((PairTable(4, (0, 1)),), packed(1), 1), b.now),
    c.CloseJob: lambda b: c.CloseJob(AGAIN, 99, b.now),
    c.CancelJobs: lambda b: c.CancelJobs(AGAIN, (1, 99), b.now),
    c.CancelTasks: lambda b: c.CancelTasks(AGAIN, ((1, 0), (4, 99)), b.now),
    c.HoldJobs: lambda b: c.HoldJobs(AGAIN, (4, 99), b.now),
    c.ReleaseJobs: lambda b: c.ReleaseJobs(AGAIN, (2, 99), b.now),
    c.SuspendJobs: lambda b: c.SuspendJobs(AGAIN, (4, 99), b.now),
    c.ResumeJobs: lambda b: c.ResumeJobs(AGAIN, (6, 99), b.now),
    c.QueueMail: lambda b: c.QueueMail(float("nan")),
    c.CommitCheckpoint: lambda b: c.CommitCheckpoint("h1", (1, 0, 1), 0, Checkpoint(DIGEST, 9, 1), b.now),
    c.AdoptCheckpoints: lambda b: c.AdoptCheckpoints(1, 0, 2, ((NOTE,),), b.now),
    c.RequeueTasks: lambda b: c.RequeueTasks(AGAIN, 99, None, b.now),
    c.ReachRungs: lambda b: c.ReachRungs("nowhere", (), b.now),
    c.PruneTasks: lambda b: c.PruneTasks(AGAIN, ((1, 0), (4, 99)), b.now),
    c.RemoveJobs: lambda b: c.RemoveJobs(AGAIN, (3, 99), b.now),
    c.RetryJobs: lambda b: c.RetryJobs(AGAIN, (3, 99), b.now),
    c.SetJobs: lambda b: c.SetJobs(AGAIN, (4,), b.now, priority=10**9),
    c.ExecTask: lambda b: c.ExecTask(AGAIN, 4, 0, (), b.now, "ann"),
    c.AddSchedule: lambda b: c.AddSchedule(AGAIN, "nightly", SPEC, "@daily", "UTC", b.now + 60, b.now),
    c.AddDataSet: lambda b: c.AddDataSet(AGAIN, "images", "bob", TREE, 1, 2, b.now),
    c.RemoveDataSet: lambda b: c.RemoveDataSet(AGAIN, "images", "bob", b.now),
    c.SetDataSet: lambda b: c.SetDataSet(AGAIN, "images", "ann", ("no-such-user",), b.now),
    c.RemoveSchedule: lambda b: c.RemoveSchedule(AGAIN, "weekly", b.now),
    c.TickSchedule: lambda b: c.TickSchedule("nightly", due(b) + 1, due(b) + 60, True, due(b)),
    c.AssignTasks: lambda b: c.AssignTasks(0, "h2", "h2-1", ((4, 0, 1),), b.now),
    c.AssignGang: lambda b: c.AssignGang(0, (("h2", "h2-1", ((5, 0, 1), (5, 1, 1))),), b.now),
    c.StartTasks: lambda b: c.StartTasks("h7", "h7-1", ((1, 1, 1, b.now),), b.now),
    c.FinishTasks: lambda b: c.FinishTasks("h7", "h7-1", (Report(1, 0, 1, "succeeded"),), b.now),
    c.AddHost: lambda b: c.AddHost(AGAIN, "h1", (), {}, 0, 2, 0, b.now),
    c.HostUp: lambda b: c.HostUp("h7", "h7-1", FACTS, b.now),
    c.HostSuspect: lambda b: c.HostSuspect("h1", "h1-9", "quiet", b.now),
    c.HostRecovered: lambda b: c.HostRecovered("h1", "h1-1", b.now),
    c.HostLost: lambda b: c.HostLost("h1", "h1-9", "silent", b.now),
    c.ExtendLeases: lambda b: c.ExtendLeases("h1", "h1-1", (((1, 0, 1), -1.0),), b.now),
    c.AwaitRoom: lambda b: c.AwaitRoom("h1", "h1-9", ((1, 0, 1),), b.now),
    c.SetStorageHolds: lambda b: c.SetStorageHolds((("whim", "user", "ann"),), b.now),
    c.RetireWorkers: lambda b: c.RetireWorkers("nobody", ((1, 0, 1),), b.now),
    c.ReleaseWorkers: lambda b: c.ReleaseWorkers("nobody", ((1, 0, 1),), b.now),
    c.LoseAttempts: lambda b: c.LoseAttempts("h1", "h1-9", (), "silent", b.now),
    c.NoteCards: lambda b: c.NoteCards("h1", "h1-1", (Card("GPU-1", "A100", 1),) * 2, b.now),
    c.NoteEnvironments: lambda b: c.NoteEnvironments("h1", "h1-9", (), (), b.now),
    c.FailQueuedTasks: lambda b: c.FailQueuedTasks((4,), "", b.now),
    c.ReuseTasks: lambda b: c.ReuseTasks(b.state.next_job - 1, (0,), bytes(16), ((0, 3, 0),), b.now),
    c.StoreLeftFiles: lambda b: c.StoreLeftFiles((1, 0, 1), TREE, b.now),
    c.SetHost: lambda b: c.SetHost(AGAIN, "h1", b.now, slots=-1),
    c.RemoveHost: lambda b: c.RemoveHost(AGAIN, "h1", False, b.now),
    c.DrainHost: lambda b: c.DrainHost(AGAIN, "h7", None, b.now),
    c.NoteCopies: lambda b: c.NoteCopies("h3", 0.5, b.now),
    c.UndrainHost: lambda b: c.UndrainHost(AGAIN, "h7", b.now),
    c.SetGroup: lambda b: c.SetGroup(AGAIN, "g", ("h7",), b.now),
    c.AddToGroup: lambda b: c.AddToGroup(AGAIN, "bad name", ("h1",), b.now),
    c.RemoveGroup: lambda b: c.RemoveGroup(AGAIN, "none", (), False, b.now),
    c.SetOwner: lambda b: c.SetOwner(AGAIN, "h1", {"hours": "sat 8"}, b.now),
    c.NoteOwner: lambda b: c.NoteOwner("h1", "h1-1", "input", "?", True, b.now),
    c.InviteHost: lambda b: c.InviteHost(AGAIN, INVITED, "h8", b.now + 9, b.now),
    c.RevokeHost: lambda b: c.RevokeHost(AGAIN, "h1", "short", b.now),
    c.JoinHost: lambda b: c.JoinHost(AGAIN, "3" * 64, "10.0.0.9", b.now),
    c.AddCode: lambda b: c.AddCode(AGAIN, "", "", "", 0, "ann", b.now, rollback_of=99),
    c.AckCode: lambda b: c.AckCode("h1", "h1-1", 1, "f" * 64, "sig", b.now),
    c.FailCode: lambda b: c.FailCode("h1", "h1-1", 9, "no space", b.now),
    c.LagCode: lambda b: c.LagCode("h1", "h1-1", 5, "slow", True, b.now),
    c.SetLimit: lambda b: c.SetLimit(AGAIN, "tag", "t", -1, b.now),
    c.SetShare: lambda b: c.SetShare(AGAIN, "ann", 0.0, b.now),
    c.SetSchedulingPolicy: lambda b: c.SetSchedulingPolicy(AGAIN, b.now, -1.0),
    c.AddUser: lambda b: c.AddUser(AGAIN, "ann", "user", (), "b" * 12, DIGEST, b.now + 99, b.now),
    c.SetUser: lambda b: c.SetUser(AGAIN, "ann", b.now, "king"),
    c.RemoveUser: lambda b: c.RemoveUser(AGAIN, "nobody", b.now),
    c.AddToken: lambda b: c.AddToken(AGAIN, "ann", "a" * 12, DIGEST, b.now + 99, b.now),
    c.RevokeTokens: lambda b: c.RevokeTokens(AGAIN, "ann", "f" * 12, b.now),
    c.NoteTokenUses: lambda b: c.NoteTokenUses({}, -1.0),
    c.AddSignIn: lambda b: c.AddSignIn("e" * 32, "shared", "n" * 201, b.now + 99, b.now),
    c.EndSignIn: lambda b: c.EndSignIn(AGAIN, "e" * 32, b.now),
    c.SetHostUser: lambda b: c.SetHostUser(AGAIN, "h1", "nobody", b.now),
    c.PauseHost: lambda b: c.PauseHost(AGAIN, "h1", b.now - 9, b.now),
    c.UnpauseHost: lambda b: c.UnpauseHost(AGAIN, "nobody", b.now),
    c.SetQuota: lambda b: c.SetQuota(AGAIN, "user", "ann", {"slots": -1.0}, b.now),
    c.AddWebhook: lambda b: c.AddWebhook(AGAIN, "x", "ftp://a", ("*",), (), (), (), SECRET, 9, b.now),
    c.SetWebhook: lambda b: c.SetWebhook(AGAIN, "x", b.now),
    c.RemoveWebhook: lambda b: c.RemoveWebhook(AGAIN, "x", b.now),
    c.ReplayWebhook: lambda b: c.ReplayWebhook(AGAIN, "w", 10**6, True, b.now),
    c.TryWebhook: lambda b: c.TryWebhook(AGAIN, "x", b.now),
}

#: Kinds that hold whatever they name: only their time and request id can be wrong.
NEVER_REFUSED: frozenset[type[Any]] = frozenset(
    {c.ForgetJobs, c.PassTime, c.ChangeMasters, c.NoteFailedBackup, c.DeliverWebhooks}
)

#: What makes each kind of event that no accepted command above makes at once; the last command does.
EVENTS: dict[str, tuple[Maker, ...]] = {
    "job.expired": (lambda b: c.SetJobs("", (3,), b.now, changes=JobChanges(keep=False)), ACCEPTED[c.ForgetJobs]),
    "code.caught_up": (ACCEPTED[c.LagCode], ACCEPTED[c.AckCode]),
    "host.making_way": (
        lambda b: c.NoteOwner("h1", "h1-1", "input", "lowered", False, b.now),
        ACCEPTED[c.NoteOwner],
    ),
    "host.owner_left": (ACCEPTED[c.NoteOwner], lambda b: c.NoteOwner("h1", "h1-1", "", "", False, b.now)),
    "host.removed": (lambda b: c.RemoveHost("", "h2", False, b.now),),
    "host.drained": (lambda b: c.DrainHost("", "h2", None, b.now),),
    "master.removed": (lambda b: c.ChangeMasters("", (MasterAddress("m2", "a", 1, 2),), b.now),),
    "schedule.skipped": (lambda b: c.TickSchedule("nightly", due(b), due(b) + 60, False, due(b)),),
    "task.cancelled": (
        lambda b: c.SubmitJob("", replace(SPEC, after=(Dependency(4, "ok", True),)), b.now),
        lambda b: c.CancelJobs("", (4,), b.now),
    ),
    "task.lost": (
        lambda b: c.SubmitJob("", replace(SPEC, restartable=False, code_index=0), b.now),
        lambda b: c.AssignTasks(1, "h2", "h2-1", ((b.state.next_job - 1, 0, 1),), b.now, "because"),
        lambda b: c.HostLost("h2", "h2-1", "silent", b.now),
    ),
    "webhook.failing": (lambda b: c.DeliverWebhooks((("w", epoch(b), 0, "refused"),), b.now),),
    "webhook.recovered": (
        lambda b: c.DeliverWebhooks((("w", epoch(b), 0, "refused"),), b.now),
        ACCEPTED[c.DeliverWebhooks],
    ),
}


def due(bench: Any) -> float:
    """Returns when the schedule of the stage ticks next."""
    schedule = bench.state.schedules.get("nightly")
    return schedule.next_at if schedule is not None else bench.now


def epoch(bench: Any) -> int:
    """Returns the epoch of the webhook of the stage."""
    webhook = bench.state.webhooks.by_name.get("w")
    return webhook.epoch if webhook is not None else 0


def digest(bench: Any) -> str:
    """Returns the digest of the tree of code index 1."""
    return bench.state.tree_digest(1) if bench.state.code_index else DIGEST
