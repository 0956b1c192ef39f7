"""With `backup_secrets: false`, no byte of a backup has a job's variables, and nothing restored runs without them."""

from __future__ import annotations

import contextlib
import os
import re
import secrets
import shutil
import signal
import time
import zlib
from pathlib import Path

import pytest

from depalma.master.backup.directory import BackupDirectory

pytestmark = [pytest.mark.long, pytest.mark.timeout(300)]

#: How streams of zlib and gzip begin.
_STREAM = re.compile(rb"\x78[\x01\x5e\x9c\xda]|\x1f\x8b")
SCRIPT = '#!/bin/bash\n#SBATCH --hold\nprintf %s "$KEY $LATIN" >"$1"\n'


def has(data: bytes, marker: bytes) -> bool:
    """Returns whether the marker is in the bytes, or in anything that is compressed within them, at any depth."""
    for start in _STREAM.finditer(data):
        with contextlib.suppress(zlib.error):
            if has(zlib.decompressobj(zlib.MAX_WBITS | 32).decompress(data[start.start() :]), marker):
                return True
    return marker in data


def is_in(directory: Path, marker: str) -> bool:
    return any(has(path.read_bytes(), marker.encode()) for path in directory.rglob("*") if path.is_file())


@pytest.fixture
def cluster(fresh_cluster, tmp_path: Path):
    (tmp_path / "nas").mkdir()
    backups = {"backup_secrets": False, "backup_every_s": 1, "backup_dir": str(tmp_path / "nas"), "backup_days": 0}
    return fresh_cluster(masters=1, agents=1, slots=4, settings=backups | {"history_jobs": 20})


def test_variables_are_in_no_backup_and_nothing_runs_without_them(cluster, client, ctl, wait_until, tmp_path):
    marker, ran = secrets.token_hex(16), tmp_path / "ran"
    env, notes = {"KEY": marker}, ["sh", "-c", f'echo "$KEY" >>{ran}']
    for archived in [client.command(["true"], env=env) for _ in range(30)]:
        archived.wait(60)
    failed = client.command(["sh", "-c", f"[ -e {tmp_path}/restored ] && touch {ran}"], env=env)
    call = client.map(len, [b"x" * 200_000], env=env)
    for job in (failed, call):
        job.wait(60)
    running = client.command(["sh", "-c", f"[ -e {tmp_path}/restored ] || sleep 1000; touch {ran}"], env=env)
    array = client.command(notes, env=env, hold=True, array=3, retries=5)
    gang = client.command(notes, env=env, hold=True, array=2, gang=2)
    function = client.map(os.mkdir, [str(ran)], env=env, hold=True)
    plain = client.command(["true"], hold=True, name="is-in-the-backup")
    (tmp_path / "job.sh").write_text(SCRIPT)
    exported = env | {"LATIN": f"gr\udcfcn'\\n{marker}\n"}
    script, control = (int(ctl("sbatch", "--parsable", "job.sh", str(to), env=exported).stdout) for to in (ran, "out"))
    ctl("release", str(control))
    assert client.job(control).wait(60).state == "succeeded"
    assert (tmp_path / "out").read_bytes() == os.fsencode(f"{marker} {exported['LATIN']}")
    wait_until(lambda: running.state == "running")
    client.add_schedule("minutely", "* * * * *", notes, env=env, catch_up="none")

    copy = tmp_path / "nas" / "local-m1"
    since = time.time()
    wait_until(copy.exists)
    wait_until(lambda: any(each.saved_at > since and each.archive for each in BackupDirectory(copy).manifests()))
    cluster.kill("m1")
    assert is_in(cluster.directory / "m1" / "raft", marker), "the search can find it"
    assert is_in(copy, "is-in-the-backup")
    assert not is_in(copy, marker)
    assert not is_in(cluster.directory / "m1" / "backups", marker)

    cluster.kill("h1", signal.SIGTERM, timeout_s=60)
    shutil.rmtree(cluster.directory / "m1")
    (tmp_path / "restored").touch()
    ran.unlink(missing_ok=True)  # The schedule may have ticked.
    ctl("snapshot", "restore", str(copy), "-f", str(cluster.directory / "cluster.yaml"))
    cluster.restart("m1", wait_s=0)
    cluster.restart("h1")

    ctl("release", *(str(job.id) for job in (array, gang, function, plain)), str(script))
    client.retry(failed)
    ticked = wait_until(
        lambda: [job for job in client.jobs(all=True) if job.name == "minutely" and job.id > 10**6], timeout_s=90
    )
    for job in map(client.job, (running.id, array.id, gang.id, function.id, script, failed.id, ticked[0].id)):
        assert job.wait(60).state == "failed"
        assert "backup without secrets, which lacks the values of its variables" in job.why()
    assert [task.attempt for task in array.tasks()] == [1, 1, 1]
    assert not ran.exists()
    assert plain.wait(60).state == "succeeded"
    assert list(client.job(call.id).results()) == [200_000]
    ctl("set", str(call.id), "--keep", "--readers", "all")

    assert "(KEY)" in ctl("submit", "--like", str(array.id), code=5).stderr
    assert "variables" in ctl("submit", "--like", str(script), code=5).stderr
    ctl("submit", "--like", str(array.id), "--env", "KEY=new")
    ctl("wait", "last")
    assert ran.read_text() == "new\n" * 3
