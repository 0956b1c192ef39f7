"""The shared values: what users type is checked by name, and what is sent is compact and stable."""

from __future__ import annotations

from typing import get_args

import msgspec
import pytest

from depalma import model
from depalma.master.state import commands
from depalma.master.state.pairs import Pairing, PairTable
from depalma.master.state.task_states import WORDS
from depalma.model import FINAL_STATES, JobSpec, JobView, MasterAddress, Payload, Report, TaskCounts, TaskState
from depalma.model.api.accounting import ENDS, accounted_as
from depalma.model.data.checkpoints import Checkpoint
from depalma.model.machines.gpus import Card
from depalma.model.task_states import COUNTS, STATES, states_of


def test_an_unknown_field_is_refused_by_name():
    """A typing error must not be a job without a limit."""
    with pytest.raises(msgspec.ValidationError, match="retires"):
        msgspec.json.decode(b'{"kind": "command", "argv": ["true"], "retires": 3}', type=JobSpec)


@pytest.mark.parametrize("text", ['{"kind": "dance"}', '{"argv": ["x"]}', '{"kind": "command", "count": "many"}'])
def test_wrong_types_and_kinds_are_refused(text):
    """Before any master sees them."""
    with pytest.raises(msgspec.ValidationError):
        msgspec.json.decode(text, type=JobSpec)


def test_defaults_are_not_written():
    """A spec in the log is as long as what the user said."""
    assert msgspec.json.encode(JobSpec(kind="command", argv=("ls",))) == b'{"kind":"command","argv":["ls"]}'


def test_states_are_those_of_the_contract():
    """Final ones: the last six."""
    words = get_args(TaskState)

    assert words == (
        "held", "blocked", "queued", "assigned", "running", "suspended",
        "succeeded", "failed", "cancelled", "timed_out", "lost", "pruned",
    )  # fmt: skip
    assert set(words[-6:]) == FINAL_STATES


def test_each_state_has_its_row_and_its_byte():
    assert set(STATES) == set(get_args(TaskState)) == {*WORDS, "held", "suspended"}
    assert states_of("success") == ("succeeded",)


@pytest.mark.parametrize("state", sorted(FINAL_STATES))
def test_a_final_state_is_counted_with_its_like(state):
    """Otherwise the counts of a job, its accounting or its record in the archive would lack some of its tasks."""
    row = STATES[state]

    assert row.verb
    assert row.kind == STATES[row.counted_as].kind
    assert accounted_as(state) in ENDS


def test_the_counts_of_a_job_are_those_of_the_table():
    assert TaskCounts.__struct_fields__ == ("total", *COUNTS, "reused")


def test_views_have_the_promised_fields():
    """Programs rely on them."""
    promised = {
        model.JobView: "id name user state priority tags group submitted_at started_at finished_at code_index tasks "
        "exit_code reason",
        model.TaskCounts: "total queued running succeeded failed cancelled lost",
        model.TaskView: "id job index state attempt host exit_code signal error started_at finished_at code_index "
        "code_digest reason attempts",
        model.AttemptView: "number host state started_at finished_at reason",
        model.HostView: "name state groups labels priority slots running code_index cpus memory_bytes load last_seen_s",
        model.MasterView: "id url role term commit_index applied_index state_hash last_contact_s version backup",
        model.CodeView: "index name kind digest size added_at added_by acknowledged missing",
        model.ProcessView: "task host pid ppid user state cpu_percent rss_bytes threads elapsed_s command",
    }
    for view, names in promised.items():
        assert set(names.split()) <= set(view.__struct_fields__), view.__name__


def test_views_print_every_field():
    """Absent values are null, not missing."""
    view = JobView(
        id=1, name="", user="", kind="command", state="queued", priority=0, tags=(), group="", submitted_at=1.0,
        started_at=None, finished_at=None, code_index=0, tasks=TaskCounts(),
    )  # fmt: skip

    assert set(msgspec.to_builtins(view)) == set(JobView.__struct_fields__)


def test_reports_travel_as_arrays():
    """No field names a report."""
    assert msgspec.to_builtins(Report(1, 2, 3, "succeeded"))[:4] == [1, 2, 3, "succeeded"]


def every_command() -> list[commands.AnyLogCommand]:
    facts = model.HostFacts(1, 1, 1, 0, "", "", "")
    spec = JobSpec(kind="command", argv=("x",), arguments=Payload(inline=b"x"), env={"A": "b"})
    return [
        commands.SubmitJob("r", spec, 1.0),
        commands.AddTasks("r", 1, Payload(digest="d", size_bytes=3), 2, 1.0),
        commands.AddFileTasks(1, Payload(digest="t"), Payload(digest="d", size_bytes=3), 2, 1.0, "p", "none"),
        commands.PairTasks(1, Pairing((PairTable(2, (0, -1)),), Payload(inline=b"x"), 1, (3,)), 1.0, "none"),
        commands.CloseJob("r", 1, 1.0),
        commands.CancelJobs("r", (1, 2), 1.0, "ann"),
        commands.CancelTasks("r", ((1, 2),), 1.0, "ann"),
        commands.AssignTasks(1, "h", "i", ((1, 2, 3),), 1.0, "why"),
        commands.StartTasks("h", "i", ((1, 2, 3, 4.0),), 1.0),
        commands.FinishTasks("h", "i", (Report(1, 2, 3, "failed", 4, 5, "e", Payload(inline=b"v"), 1.0, 2.0),), 1.0),
        commands.AddHost("r", "h", ("g",), {"k": "v"}, 1, 2, 3, 1.0),
        commands.HostUp("h", "i", facts, 1.0, 4),
        commands.HostSuspect("h", "i", "why", 1.0),
        commands.HostRecovered("h", "i", 1.0),
        commands.HostLost("h", "i", "why", 1.0),
        commands.RetireWorkers("h", ((1, 0, 1),), 1.0),
        commands.ReleaseWorkers("h", ((1, 0, 1),), 1.0),
        commands.AwaitRoom("h", "i", ((1, 0, 1),), 1.0),
        commands.SetStorageHolds((("over_quota", "user", "ann"),), 1.0),
        commands.ExtendLeases("h", "i", (((1, 0, 1), 60.0),), 1.0),
        commands.NoteCards("h", "i", (Card("GPU-1", "A100", 1),), 1.0),
        commands.NoteEnvironments("h", "i", ("ann@d",), ("bob@d",), 1.0),
        commands.FailQueuedTasks((1,), "why", 1.0),
        commands.StoreLeftFiles((1, 0, 1), Payload(digest="d", size_bytes=3), 1.0),
        commands.ReuseTasks(2, (0,), bytes(16), ((0, 1, 0),), 1.0),
        commands.LoseAttempts("h", "i", ((1, 0, 1),), "why", 1.0),
        commands.AddCode("r", "n", "module", "d", 1, "ann", 1.0),
        commands.AckCode("h", "i", 1, "t", "s", 1.0, 0, "out"),
        commands.FailCode("h", "i", 1, "why", 1.0, 2, "out"),
        commands.LagCode("h", "i", 1, "why", True, 1.0),
        commands.ForgetJobs((1,), 1.0),
        commands.NoteFailedBackup("m1", "own", "the disk is full", 1.0),
        commands.ChangeMasters("r", (MasterAddress("m1", "a", 1, 2),), 1.0, "ann"),
        commands.SetHost("r", "h", 1.0, ("g",), 1, 2, 3, {"k": "v"}, ("old",)),
        commands.RemoveHost("r", "h", True, 1.0, "ann"),
        commands.DrainHost("r", "h", 2.0, 1.0, "why", "ann"),
        commands.NoteCopies("h", 1.0, 2.0),
        commands.UndrainHost("r", "h", 1.0),
        commands.RevokeHost("r", "h", "t", 1.0),
        commands.InviteHost("r", "s", "h", 2.0, 1.0, "ann"),
        commands.JoinHost("r", "s", "a", 1.0),
        commands.SetGroup("r", "g", ("h",), 1.0),
        commands.AddToGroup("r", "g", ("h",), 1.0),
        commands.RemoveGroup("r", "g", (), True, 1.0),
        commands.SetOwner(
            "r", "h", {"idle_s": 1.0, "hours": "sat", "warn_s": None, "requeue_all": True}, 1.0, True, True
        ),
        commands.NoteOwner("h", "i", "why", "lowered", True, 1.0),
        commands.HoldJobs("r", (1,), 1.0, "ann"),
        commands.ReleaseJobs("r", (1,), 1.0, "ann"),
        commands.SuspendJobs("r", (1,), 1.0, "ann", "why"),
        commands.ResumeJobs("r", (1,), 1.0, "ann"),
        commands.QueueMail(1.0),
        commands.CommitCheckpoint("h1", (1, 0, 1), 7, Checkpoint("a" * 64, 9, 1), 1.0),
        commands.AdoptCheckpoints(1, 0, 0, (), 1.0),
        commands.RequeueTasks("r", 1, (0,), 1.0),
        commands.ReachRungs("h", (((1, 0, 1), ((0, 0.5), (1, None))),), 1.0),
        commands.PruneTasks("r", ((1, 2),), 1.0, "ann"),
        commands.RetryJobs("r", (1,), 1.0, "ann"),
        commands.SetJobs("r", (1,), 1.0, "ann", 3, "n", ("t",)),
        commands.SubmitGraph("r", (spec, msgspec.structs.replace(spec, after=(model.Dependency(-1),))), 1.0),
        commands.ExecTask("r", 1, 0, ("a",), 1.0, "ann", True),
        commands.PassTime(1.0, 5),
        commands.AddSchedule("r", "n", spec, "@daily", "UTC", 2.0, 1.0, "all", "skip", "ann"),
        commands.RemoveSchedule("r", "n", 1.0),
        commands.AddDataSet("r", "n", "ann", Payload(digest="a" * 64, size_bytes=9), 1, 2, 1.0),
        commands.RemoveJobs("r", (1,), 1.0, "ann"),
        commands.RemoveDataSet("r", "n", "ann", 1.0),
        commands.SetDataSet("r", "n", "ann", ("bob",), 1.0),
        commands.TickSchedule("n", 2.0, 3.0, True, 2.5),
        commands.AddWebhook("r", "w", "http://a/", ("*",), (1,), ("t",), ("u",), "s", 2, 1.0, "ann"),
        commands.SetWebhook("r", "w", 1.0, "http://a/", ("*",), (1,), ("t",), ("u",), "s", 2, "ann"),
        commands.RemoveWebhook("r", "w", 1.0, "ann"),
        commands.ReplayWebhook("r", "w", 3, True, 1.0, "ann"),
        commands.TryWebhook("r", "w", 1.0, "ann"),
        commands.DeliverWebhooks((("w", 1, 2, "why"),), 1.0),
        commands.SetLimit("r", "tag", "t", 3, 1.0),
        commands.SetShare("r", "ann", 2.0, 1.0),
        commands.SetSchedulingPolicy("r", 1.0, 60.0, 5.0),
        commands.AddUser("r", "ci", "user", ("ann",), "i", "h", 2.0, 1.0),
        commands.SetUser("r", "ci", 1.0, "admin", ()),
        commands.RemoveUser("r", "ci", 1.0),
        commands.AddToken("r", "ci", "i", "h", 2.0, 1.0),
        commands.RevokeTokens("r", "ci", None, 1.0),
        commands.NoteTokenUses({"i": 1.0}, 1.0),
        commands.AddSignIn("i", "shared", "ann", 2.0, 1.0),
        commands.EndSignIn("r", "i", 1.0),
        commands.SetHostUser("r", "h", "ann", 1.0),
        commands.PauseHost("r", "h", None, 1.0, "ann"),
        commands.UnpauseHost("r", "h", 1.0),
        commands.SetQuota("r", "user", "ann", {"slots": 2.5, "gpus": 1.0}, 1.0),
        commands.AssignGang(1, (("h", "i", ((1, 0, 1),)), ("g", "j", ((1, 1, 1),))), 1.0, "why", {"h": (2,)}),
    ]


def test_every_command_survives_its_encoding():
    """And all of them are in the list above."""
    made = every_command()

    assert [commands.decode(commands.encode(command)).command for command in made] == made
    assert {type(command) for command in made} == set(get_args(commands.AnyLogCommand))


def test_tags_of_commands_stay():
    """A log may hold any of them; one that goes or changes its meaning needs a step in upgrades/log_entries.py."""
    assert sorted(str(kind.__struct_config__.tag) for kind in get_args(commands.AnyLogCommand)) == [
        "code.ack", "code.add", "code.fail", "code.lag", "data.add", "data.remove", "data.set",
        "group.add", "group.remove", "group.set",
        "host.add", "host.drain", "host.invite", "host.join", "host.lost", "host.note_cards",
        "host.note_copies", "host.note_environments",
        "host.note_owner", "host.pause",
        "host.recovered", "host.remove", "host.revoke",
        "host.set", "host.set_owner", "host.set_person", "host.suspect",
        "host.undrain", "host.unpause", "host.up",
        "job.add_file_tasks", "job.add_tasks", "job.cancel", "job.close", "job.forget", "job.hold",
        "job.pair_tasks", "job.release", "job.remove", "job.resume", "job.retry", "job.set", "job.submit",
        "job.submit_graph", "job.suspend", "mail.queue", "master.backup_failed", "master.change",
        "order.hold_for_storage", "order.limit", "order.quota", "order.set", "order.share", "schedule.add",
        "schedule.remove", "schedule.tick", "task.adopt_checkpoints",
        "task.assign", "task.assign_gang", "task.await_room",
        "task.cancel", "task.checkpoint", "task.extend_leases", "task.fail_queued", "task.finish", "task.lose",
        "task.prune", "task.reach_rungs", "task.requeue", "task.reuse", "task.start",
        "task.store_left_files", "task.visit", "time.pass",
        "user.add", "user.note_uses", "user.remove", "user.revoke", "user.set", "user.sign_in", "user.sign_out",
        "user.token",
        "webhook.add", "webhook.deliver", "webhook.remove", "webhook.replay", "webhook.set", "webhook.test",
        "worker.release", "worker.retire",
    ]  # fmt: skip
