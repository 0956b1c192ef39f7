"""Backups of a real master's files: what they hold, what is kept, and what damaged, full and missing disks do."""

from __future__ import annotations

import asyncio
import io
import os
import random
import shutil
import socket
import subprocess
import tarfile
import threading
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path

import aiohttp
import pytest
from msgspec.structs import replace

from depalma.client.client import Client
from depalma.common import config as cluster_file
from depalma.common.files.chunking import manifest_of
from depalma.ctl.commands.diagnosis.doctor_storage import backup_findings
from depalma.deploy.masters import on_machine
from depalma.errors import DepalmaError
from depalma.master.audit.log import AuditQuery
from depalma.master.backup import schedule, worker_process
from depalma.master.backup.choice import choose
from depalma.master.backup.copying import mount_point
from depalma.master.backup.databases import export_archive
from depalma.master.backup.directory import BackupDirectory, read_manifest
from depalma.master.backup.errors import Damaged
from depalma.master.backup.hosted_blobs import commit_with_hosted
from depalma.master.backup.manifest import ChunkedBlob, Manifest, kept
from depalma.master.backup.restoring import restore_cluster_file, restore_masters, restore_secrets
from depalma.master.backup.snapshot_inspection import inspect
from depalma.master.backup.worker import SCRUB_PARTS, carry_out
from depalma.master.backup.worker_process import CopyRequest, Outcome, SaveRequest
from depalma.master.daemon import Master
from depalma.master.state.commands import AddUser, CancelJobs, ForgetJobs, RevokeHost, RevokeTokens
from depalma.master.state.commands.base import Origin
from depalma.master.state.invariants import check_invariants
from depalma.model import Payload
from tests.support.one_master import COMMAND, eventually, running_master, submit

DAY_S = 86_400


class Lab:
    """A master whose backups the test makes, in this process."""

    def __init__(self, master: Master, directory: Path) -> None:
        self.master, self.config = master, master.config
        self.own, self.place = BackupDirectory(directory / "m1/backups"), directory / "nas"
        self.second = BackupDirectory(self.place / "depalma-m1")
        self.name = self.mount = ""

    async def job_with_blob(self, size_bytes: int = 5000) -> tuple[int, str]:
        digest = await self.master.blobs.put_bytes(os.urandom(size_bytes))
        return await submit(self.master, replace(COMMAND, stdin=Payload(digest=digest, size_bytes=size_bytes))), digest

    async def forget(self, job: int) -> None:
        await self.master.execute(CancelJobs("", (job,), time.time()), Origin("ada", False, "shared", ""))
        await self.master.archive.keep([job])
        await self.master.execute(ForgetJobs((job,), time.time()))

    async def save(self) -> Outcome:
        await self.master.audit.write()
        with (await self.master.replica.snapshot()).open("rb") as file:
            request = SaveRequest(self.config, "m1", 0, str(self.master.secrets.folder), file.fileno(), time.time())
            outcome = await asyncio.to_thread(carry_out, request, lambda: None)
        self.name = outcome.name or self.name
        return outcome

    async def download(self, file: Path) -> Path:
        """Writes the backup that the master sends for `snapshot save` to a file."""
        pieces: list[bytes] = []

        async def take(data: bytes) -> None:
            pieces.append(data)

        await self.master.send_backup(take)
        await asyncio.to_thread(file.write_bytes, b"".join(pieces))
        return file

    def copy(self, number: int = 0) -> str:
        request = CopyRequest(self.config, "m1", number, str(self.master.secrets.folder), self.name, self.mount)
        outcome = carry_out(request, lambda: None)
        self.mount = outcome.mount or self.mount
        return outcome.problem

    async def back_up(self) -> Path:
        assert not (await self.save()).problem
        assert not await asyncio.to_thread(self.copy)
        return self.second.root / f"{self.name}.backup"


@pytest.fixture
async def lab(tmp_path: Path) -> AsyncIterator[Lab]:
    (tmp_path / "nas").mkdir()
    async with running_master(tmp_path, backup_every_s=0, backup_dir=str(tmp_path / "nas")) as master:
        yield Lab(master, tmp_path)


@asynccontextmanager
async def restored(source: Path, directory: Path, master_id: str = "m1") -> AsyncIterator[tuple[Master, str]]:
    """Yields a master that is made of nothing but a copy, and what was said meanwhile."""
    said: list[str] = []
    choice, file = choose(source, "", said.append), directory / "lab.yaml"
    directory.mkdir()
    restore_cluster_file(choice, file, said.append)
    text = file.read_text().replace("id: m1", f"id: {master_id}").replace("127.0.0.1", "127.0.0.2")
    file.write_text(text.replace(str(directory.parent / "m1"), str(directory / "state")))
    restore_secrets(choice, file, said.append)
    config, stream = cluster_file.load(file), io.BytesIO()
    on_machine.send(on_machine.Order("restore", config, master_id), choice, stream)
    assert "broke off" in on_machine.carry_out(io.BytesIO(stream.getvalue()[:-1])).problem
    report = await asyncio.to_thread(on_machine.carry_out, io.BytesIO(stream.getvalue()))
    assert (report.problem, report.warnings, report.had_state) == ("", [], False)
    master = Master(config, cluster_file.load_secrets(directory / "secrets", master_id), master_id)
    await master.start()
    try:
        await eventually(lambda: master.leading)
        check_invariants(master.state)
        yield master, "\n".join(said)
    finally:
        await master.stop()


@contextmanager
def mounted(directory: Path, size: str) -> Iterator[None]:
    if os.geteuid():
        pytest.skip("only root can mount")
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size}", "tmpfs", str(directory)], check=True)
    try:
        yield
    finally:
        subprocess.run(["umount", "-l", str(directory)], check=True)


def damage(path: Path) -> None:
    data = bytearray(path.read_bytes())
    data[len(data) // 2] ^= 1
    path.write_bytes(data)


async def add_ada(master: Master) -> None:
    await master.execute(AddUser("", "ada", "admin", (), "0123456789ab", "a" * 64, time.time() + DAY_S, time.time()))


async def test_a_copy_alone_brings_back_jobs_blobs_records_and_secrets(lab: Lab, tmp_path: Path) -> None:
    archived = [await submit(lab.master) for _ in range(2)]
    job, digest = await lab.job_with_blob()
    terms = await lab.master.history.read(lambda database: database.terms(1e12, 9))
    for each in archived:  # the second backup has to notice that a block of the archive has changed
        await lab.forget(each)
        lab.master.state.audit.clear()  # as many commands later
        await lab.back_up()

    async with restored(lab.place, tmp_path / "new") as (master, said):
        assert list(master.state.jobs) == [job]
        assert await master.blobs.read(digest) == await lab.master.blobs.read(digest)
        assert [(await master.archive.job(each)).id for each in archived] == archived
        assert len((await master.audit.search(AuditQuery(action="job.cancel"))).entries) == 2
        assert (await master.history.read(lambda database: database.terms(1e12, 9)))[-1][:3] == terms[0][:3]
        assert master.secrets.token == lab.master.secrets.token
        assert "users need" not in said
    assert not (tmp_path / "new/secrets/ca.key").exists()
    assert not [path for path in lab.place.rglob("*") if path.stat().st_mode & 0o077]
    async with restored(lab.own.root.parent, tmp_path / "renamed", "n1") as (master, said):
        assert "a new CA" in said
        url, old = f"https://127.0.0.2:{master.config.masters[0].port}", lab.master.secrets
        with Client([url], token=old.token, ca=old.folder / "ca.crt") as client:
            assert [each.id for each in await asyncio.to_thread(client.masters)] == ["n1"]


async def test_a_saved_cluster_file_that_names_a_former_master_is_not_followed(lab: Lab, tmp_path: Path) -> None:
    await eventually(lambda: bool(lab.master.state.masters))
    own = lab.config.masters[0]
    others = (replace(own, id=f"m{number}", host=f"127.0.0.{number}") for number in (2, 3))
    lab.config = replace(lab.config, masters=(own, *others))
    with pytest.raises(DepalmaError, match="m2, m3 had left"):
        restore_cluster_file(choose(await lab.back_up(), "", pytest.fail), tmp_path / "lab.yaml", print)


async def test_an_older_backup_brings_back_no_token_and_no_host(lab: Lab, tmp_path: Path) -> None:
    await add_ada(lab.master)
    older = await lab.back_up()
    await lab.master.execute(RevokeTokens("", "ada", None, time.time()))
    await lab.master.execute(RevokeHost(request="", host="h2", token_hash="b" * 64, at=time.time()))
    await submit(lab.master)
    damage(lab.second.path(read_manifest(await lab.back_up()).snapshot))

    async with restored(lab.place, tmp_path / "new") as (master, said):
        assert "is damaged or missing; it is passed over" in said
        assert (master.state.jobs, list(master.state.hosts)) == ({}, ["h1"])
        assert (list(master.state.users.by_name), master.state.users.by_token) == (["ada"], {})
        assert master.state.revocations.tokens == ("b" * 64,)
        term, next_job = master.term, master.state.next_job
        await Lab(master, tmp_path).back_up()

    choice, config = choose(older, "", print), cluster_file.load(tmp_path / "new/lab.yaml")
    again = await asyncio.to_thread(restore_masters, choice, config, ["m1"], print, force=True)
    assert again.term > term
    assert again.next_job > next_job


async def test_a_saved_file_is_a_backup_without_secrets_that_tar_unpacks(lab: Lab, tmp_path: Path) -> None:
    await lab.forget(archived := await submit(lab.master))
    file = await lab.download(tmp_path / "lab.backup")  # It is no manifest, whatever its name.
    secrets = [path.read_bytes().strip() for path in lab.master.secrets.folder.iterdir() if path.is_file()]
    assert len(secrets) > 5
    assert not [secret for secret in secrets if secret in file.read_bytes()]
    with tarfile.open(file) as tar:
        tar.extractall(tmp_path / "unpacked", filter="data")
    assert choose(tmp_path / "unpacked", "", pytest.fail).manifest == choose(file, "", pytest.fail).manifest

    async with restored(file, tmp_path / "new") as (master, _):
        assert (await master.archive.job(archived)).id == archived
        assert master.secrets.token != lab.master.secrets.token


async def test_a_saved_file_that_is_cut_or_changed_anywhere_is_refused(lab: Lab, tmp_path: Path) -> None:
    await lab.forget(await submit(lab.master))
    file = await lab.download(tmp_path / "lab.snap")
    whole = file.read_bytes()
    with tarfile.open(file) as tar:
        places = [at for each in tar for at in (each.offset, each.offset_data + each.size // 2)]
    cut = (whole[:size] for size in (*range(0, len(whole), 512), *places, len(whole) - 1))
    changed = (whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1 :] for at in places)
    for data in (*cut, *changed):
        file.write_bytes(data)
        with pytest.raises(Damaged, match=r"lab\.snap is damaged"):
            choose(file, "", pytest.fail)


async def test_a_saved_file_gets_later_revocations_from_the_backups_of_its_cluster(lab: Lab, tmp_path: Path) -> None:
    await add_ada(lab.master)
    await lab.back_up()
    await lab.master.execute(RevokeHost(request="", host="h2", token_hash="b" * 64, at=time.time()))
    file = await lab.download(tmp_path / "lab.snap")
    access = choose(file, "", pytest.fail, [lab.place]).access
    assert (access.hosts, len(access.people[0].tokens)) == (("h1",), 1), "an older backup undoes nothing"

    await lab.master.execute(RevokeTokens("", "ada", None, time.time()))
    await lab.back_up()
    choice = choose(file, "", pytest.fail, [tmp_path / "lost", lab.place])
    assert (choice.path, choice.access.people[0].tokens) == (file, {})


async def test_a_reader_that_stalls_or_leaves_holds_nothing_of_the_master(lab: Lab, tmp_path: Path) -> None:
    for _ in range(8):  # more than the buffers between the thread and the reader take
        await submit(lab.master, replace(COMMAND, env={"NOISE": os.urandom(50_000).hex()}))
    has_begun = asyncio.Event()

    async def stall(_: bytes) -> None:
        has_begun.set()
        await asyncio.Event().wait()

    def is_sending() -> bool:
        return any(thread.name.startswith("send-backup") for thread in threading.enumerate())

    sending = asyncio.create_task(lab.master.send_backup(stall))
    await has_begun.wait()
    job = await submit(lab.master)
    assert choose(await lab.download(tmp_path / "lab.snap"), "", pytest.fail).above == job
    assert is_sending()
    sending.cancel()
    await eventually(lambda: not is_sending())
    assert not lab.own.root.exists(), "nothing is written on the master's disk"


async def test_damage_is_never_saved_and_is_mended_in_the_copy(lab: Lab) -> None:
    _, digest = await lab.job_with_blob()
    await lab.back_up()
    damage(lab.second.path(digest))
    said: list[str] = []
    assert not choose(lab.place, "", said.append).blobs
    assert "1 of the" in said[0]
    assert not any(map(lab.copy, range(SCRUB_PARTS)))
    assert lab.second.is_sound(digest)

    damage(lab.master.blobs.path((await lab.job_with_blob())[1]))
    assert "lacks 1 of its blobs" in (await lab.save()).problem

    before = set(lab.own.root.rglob("*"))
    damage(await lab.master.replica.snapshot())
    assert "is damaged" in (await lab.save()).problem
    assert set(lab.own.root.rglob("*")) == before


async def test_a_changed_manifest_is_refused_or_means_the_same(lab: Lab) -> None:
    path, rng = await lab.back_up(), random.Random(1)
    sound, data = read_manifest(path), path.read_bytes()
    for _ in range(300):
        at = rng.randrange(len(data))
        path.write_bytes(data[:at] + rng.choice([b"", rng.randbytes(1) + data[at + 1 :]]))
        assert lab.second.manifests() in ([], [sound])
    lab.second.commit(replace(sound, secrets={"../token": sound.snapshot}))
    with pytest.raises(Damaged):
        read_manifest(path)


async def test_a_second_place_that_is_full_or_not_mounted_is_told_and_loses_nothing(lab: Lab) -> None:
    with mounted(lab.place, "1m"):
        for _ in range(3):  # the first makes way for the third
            job, _ = await lab.job_with_blob(400_000)
            newest = await lab.back_up()
            await lab.forget(job)
        await lab.job_with_blob(2_000_000)
        await lab.save()
        assert "No space left" in lab.copy()
        assert choose(lab.place, "", pytest.fail).path == newest
    assert f"nothing is mounted at {lab.place}" in lab.copy()
    lab.place.rmdir()
    assert "no such directory" in lab.copy()
    assert not lab.place.exists()


async def test_backups_leave_room_for_the_log(lab: Lab) -> None:
    lab.own.root.mkdir()
    with mounted(lab.own.root, "100m"):
        assert "the disk is full" in (await lab.save()).problem
        assert shutil.disk_usage(lab.own.root).used == 0


def test_a_disk_that_was_never_mounted_is_known_from_fstab(tmp_path: Path) -> None:
    (tmp_path / "my nas/lab").mkdir(parents=True)
    (tmp_path / "fstab").write_text(f"# {tmp_path}\n\nnas:/x {tmp_path}/my\\040nas/ nfs defaults 0 0\n")
    assert os.path.ismount(mount_point(tmp_path, "", tmp_path / "fstab"))
    with pytest.raises(DepalmaError, match=r"nothing is mounted at .*my nas;"):
        mount_point(tmp_path / "my nas/lab", "", tmp_path / "fstab")


async def test_secrets_go_nowhere_that_others_can_read(lab: Lab) -> None:
    lab.second.create()
    lab.second.root.chmod(0o755)
    await lab.save()
    assert "others may look into" in lab.copy()
    lab.config = replace(lab.config, settings=replace(lab.config.settings, backup_secrets=False))
    await lab.back_up()
    token = lab.master.secrets.token.encode()
    assert not [path for path in lab.second.root.glob("files/*") if token in path.read_bytes()]


async def test_a_cluster_that_began_empty_displaces_no_backup(lab: Lab, tmp_path: Path) -> None:
    for _ in range(20):
        await submit(lab.master)
    precious = await lab.back_up()
    async with running_master(tmp_path / "empty", backup_every_s=0, backup_dir=str(lab.place)) as master:
        empty = Lab(master, tmp_path / "empty")
        for _ in range(5):
            await submit(master)
            await empty.save()
            assert "holds more than this cluster has done" in empty.copy()
    assert choose(lab.place, "", pytest.fail).path == precious


@pytest.mark.parametrize(("limit_bytes", "hours"), [(99, [0, 1, 2, 24, 48]), (10, [0, 1]), (0, [0])])
def test_what_is_kept_after_a_month(limit_bytes: int, hours: list[int]) -> None:
    backups: list[Manifest] = []
    for hour in range(720):
        name = str(hour)
        sizes = {name: 10, "shared": 1000}
        new = Manifest(name=name, cluster="", master="", saved_at=hour * 3600, version=1, snapshot=name, sizes=sizes)
        backups = kept([*backups, new], new, 3, limit_bytes)
    assert [719 - int(backup.name) for backup in backups] == hours


async def test_a_cluster_that_began_empty_and_has_done_more_keeps_and_names_the_former_backup(tmp_path: Path) -> None:
    (place := tmp_path / "nas").mkdir()
    made = []
    for backups in (1, 6):
        async with running_master(tmp_path, backup_every_s=0, backup_dir=str(place)) as master:
            await eventually(lambda: master.state.masters)
            for _ in range(backups):
                for _ in range(backups):
                    await submit(master, COMMAND)
                made.append(await Lab(master, tmp_path).back_up())
        shutil.rmtree(tmp_path / "m1")
    newest, former = choose(place, "", pytest.fail), choose(made[0], "", pytest.fail)
    assert newest.path == made[-1]
    assert newest.alternative.endswith(f"from before that instead, give {made[0]}")
    assert former.above == newest.above, "whichever is restored last has to outrank the other"


async def test_a_defect_in_saving_is_told_and_stops_no_master(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(worker_process, "_start")
    async with running_master(tmp_path, backup_every_s=0.1) as master:
        await eventually(lambda: "NameError" in master.backup_view().problem)


@pytest.fixture
def _reaped(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """A worker that hangs in the kernel outlives its master, and ends with the file system."""
    workers, start = [], worker_process._start
    monkeypatch.setattr(worker_process, "_start", lambda request: workers.append(start(request)) or workers[-1])
    yield
    for worker in workers:
        worker.wait(60)


@pytest.mark.usefixtures("_reaped")
async def test_a_revocation_is_saved_at_once_while_the_second_place_hangs(
    tmp_path: Path, hanging: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(schedule, "FIRST_S", 0.1)
    monkeypatch.setattr(schedule, "LOOK_S", 0.1)
    monkeypatch.setattr(worker_process, "STALLED_S", 0.5)
    own, waiting = BackupDirectory(tmp_path / "m1/backups"), hanging.with_name("hanging.waiting")
    async with running_master(tmp_path, backup_dir=f"{hanging}/lab") as master:
        await add_ada(master)
        await eventually(lambda: bool(waiting.read_text()) and "hangs" in master.backup_view().copy_problem, 100)
        revoked = await master.execute(RevokeTokens("", "ada", None, time.time()))
        await eventually(lambda: own.manifests()[0].version >= revoked.version, 100)
        url, headers = master.config.url(master.config.masters[0]), {"Authorization": f"Bearer {master.secrets.token}"}
        async with aiohttp.request("GET", f"{url}/metrics", headers=headers) as answer:
            metrics = await answer.text()
    assert 'depalma_backup_failing{place="copy"} 1' in metrics
    assert 'depalma_backup_age_seconds{place="own"} ' in metrics
    assert len(set(waiting.read_text().split())) == 1
    after_restart = schedule.BackupSchedule(
        master.config, "m1", tmp_path, lambda: master.state, master.replica.snapshot
    )
    assert after_restart.view().age_s is not None


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({}, [("ok", "no snapshot yet")]),
        ({"age_s": 200}, [("ok", "is 3m20s old, of m1")]),
        ({"age_s": DAY_S}, [("warn", "is 1d00h old")]),
        (
            {"age_s": 20, "problem": "it lacks", "gap": {"text": "it lacks", "is_failure": True}},
            [("ok", "20s"), ("warn", "m1: it lacks"), ("fail", "lack data of a kept job")],
        ),
        ({"age_s": 20, "gap": {"text": "it lacks", "is_failure": False}}, [("ok", "20s"), ("warn", "m1: it lacks")]),
        ({"every_s": 0}, [("warn", "backup_every_s")]),
        (
            {"age_s": 20, "copy_to": "/nas", "copy_problem": "it hangs"},
            [("ok", "20s"), ("warn", "no snapshot is saved (/nas)"), ("warn", "m1: it hangs")],
        ),
    ],
)
def test_what_doctor_says(fields: dict[str, object], expected: list[tuple[str, str]]) -> None:
    backup = {"every_s": 3600, "age_s": None, "problem": "", "copy_to": "", "copy_age_s": None, "copy_problem": ""}
    found = backup_findings(
        [{"id": "m1", "backup": backup | {"gap": None, "copy_gap": None} | fields}, {"id": "gone", "backup": None}]
    )
    for (status, _, detail), (wanted, words) in zip(found, expected, strict=True):
        assert status == wanted
        assert words in detail


async def test_a_backup_holds_chunked_blobs_and_names_what_is_only_on_hosts(lab: Lab, tmp_path: Path) -> None:
    data = os.urandom(2_000_000)
    manifest, files = manifest_of(data), lab.master.blobs.store.chunked
    await files.write(manifest.digest, await files.begin(manifest), data)
    await files.finish(manifest.digest)
    await submit(lab.master, replace(COMMAND, stdin=manifest.payload))
    on_hosts = await submit(lab.master, replace(COMMAND, stdin=manifest_of(b"elsewhere").payload))

    choice = choose(await lab.back_up(), "", pytest.fail)

    found = inspect(choice.snapshot, choice.blobs, choice.manifest.blobs_on_hosts)
    assert (found.blob_bytes, found.blobs_missing, found.only_on_hosts) == (len(data), (), (f"job {on_hosts}",))
    async with restored(lab.place, tmp_path / "new") as (master, _):
        assert await master.blobs.read(manifest.digest) == data


async def backup_with_hosted_blob(lab: Lab, data: bytes) -> tuple[int, Manifest]:
    """Returns a kept job whose input no master has, and a backup that has got that input as if from a host."""
    chunks = manifest_of(data)
    job = await submit(lab.master, replace(COMMAND, stdin=chunks.payload, keep=True))
    assert (await lab.save()).gap.is_failure

    def from_host(digest: str, directory: BackupDirectory, room_bytes: int) -> ChunkedBlob:
        return ChunkedBlob(directory.add_bytes(data), directory.add_bytes(chunks.encoded))

    return job, commit_with_hosted(lab.own.manifests()[0], lab.own, from_host)[0]


async def test_a_restore_takes_what_a_failed_backup_lacks_from_another(lab: Lab, tmp_path: Path) -> None:
    data = os.urandom(2_000_000)
    _, whole = await backup_with_hosted_blob(lab, data)
    lab.own.commit(replace(whole.without_hosted(), name="newer", version=whole.version + 1))

    async with restored(lab.own.root, tmp_path / "new") as (master, said):
        assert await master.blobs.read(manifest_of(data).digest) == data
        assert "lacks" not in said


async def test_a_fetched_blob_takes_no_second_room_once_the_master_has_it(lab: Lab) -> None:
    data = os.urandom(2_000_000)
    chunks, files = manifest_of(data), lab.master.blobs.store.chunked
    await backup_with_hosted_blob(lab, data)
    assert (await lab.save()).gap is None, "no host has it any more, but the earlier backup does"
    await files.write(chunks.digest, await files.begin(chunks), data)
    await files.finish(chunks.digest)
    await submit(lab.master)

    await lab.save()

    assert lab.own.path(lab.own.manifests()[0].chunked_blobs[chunks.digest].data).samefile(files.path(chunks.digest))


@pytest.mark.parametrize("over_ssh", [False, True])
async def test_data_of_hosts_that_does_not_fit_on_a_master_stops_no_restore(
    lab: Lab, tmp_path: Path, over_ssh: bool
) -> None:
    job, _ = await backup_with_hosted_blob(lab, os.urandom(12_000_000))
    choice, stream = choose(lab.own.root, "", pytest.fail), io.BytesIO()
    config = replace(lab.config, masters=(replace(lab.config.masters[0], dir=str(lab.place / "m1")),))
    with mounted(lab.place, "10m"):
        if over_ssh:
            on_machine.send(on_machine.Order("restore", config, "m1"), choice, stream)
            done = (await asyncio.to_thread(on_machine.carry_out, io.BytesIO(stream.getvalue()))).restored
        else:
            done = await asyncio.to_thread(restore_masters, choice, config, ["m1"], pytest.fail, force=False)
    assert (done.only_on_hosts, done.masters[0].blobs_missing) == ((f"job {job}",), ())


async def test_a_worker_that_must_hurry_saves_the_state_and_stops_fetching(lab: Lab) -> None:
    for number in range(5):
        await submit(lab.master, replace(COMMAND, stdin=manifest_of(bytes([number])).payload))
    with socket.create_server(("127.0.0.1", 0)) as silent, (await lab.master.replica.snapshot()).open("rb") as file:
        config = replace(lab.config, masters=(replace(lab.config.masters[0], port=silent.getsockname()[1]),))
        request = SaveRequest(config, "m1", 0, str(lab.master.secrets.folder), file.fileno(), time.time())
        outcome = await worker_process.run_worker(request, pytest.fail, lambda: True)
    assert outcome.name
    assert "a change of access had to be saved first" in outcome.gap.text


def test_an_archive_that_is_just_being_made_counts_as_empty(tmp_path: Path) -> None:
    (tmp_path / "jobs.sqlite").touch()

    assert list(export_archive(tmp_path, ())) == []
