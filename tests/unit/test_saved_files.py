"""Sample files, saved again as users, Windows and spreadsheets save them: the same result, or the cause."""

from __future__ import annotations

import io
import random
import re
import textwrap
import time
from pathlib import Path

import pytest

from depalma.client.connecting import context_file, contexts
from depalma.client.submission.graph_files import GraphFile
from depalma.client.transfers import code_log
from depalma.common import config
from depalma.common.files import archive, task_files, yaml_files
from depalma.common.joining import JoinString
from depalma.ctl.spec.script import Script
from depalma.errors import ConfigError
from depalma.model.text import saved_text
from tests.support.directories import output_members
from tests.unit.ctl.test_ctl_script import lab
from tests.unit.graph_files import specs_of

ROOT = Path(__file__).parents[2]
GUIDE = (ROOT / "docs" / "jobs" / "pipelines.md").read_text()
TOKEN = "k3Jx_9-Qm" * 5
REMARK = "# Größe: 5 € für „José“\n"
MASTERS = "masters: [{id: 1, host: '::1', dir: d}]\n"
WAYS = {
    "marked": lambda text: text.encode("utf-8-sig"),
    "notepad": lambda text: text.replace("\n", "\r\n").encode("utf-8-sig"),
    "cr-lf": lambda text: text.replace("\n", "\r\n").encode(),
    "converted twice": lambda text: text.replace("\n", "\r\r\n").encode(),
    "cr": lambda text: text.replace("\n", "\r").encode(),
    "powershell": lambda text: text.replace("\n", "\r\n").encode("utf-16"),
    "big-endian": lambda text: f"\ufeff{text}".encode("utf-16-be"),
    "joined": lambda text: b"".join(line.encode("utf-8-sig") for line in text.splitlines(True)) + b"\x1a",
}


def script(path):
    read = Script.read(str(path))
    return read.text, read.directives(lab())


def packed_directory(path):
    for name in ("big.bin", "gru\u0308n.dat", "kept.py"):
        (path.parent / name).touch()
    assert [name for name, _ in archive._directory_members(path.parent)] == ["kept.py"]
    return archive.pack(path.parent)


SAMPLES = {
    "cluster.yaml": ((ROOT / "examples" / "example.yaml").read_text() + REMARK, config.load),
    "graph.yaml": (
        re.search(r"^jobs:\n(?: .*\n)+", GUIDE, re.MULTILINE)[0] + REMARK,
        lambda path: specs_of(yaml_files.load(path, GraphFile)),
    ),
    "config.yaml": ("current: büro\ncontexts:\n  büro: {masters: ['http://a:1']}\n", context_file.load),
    "job.sh": ("#!/bin/bash\n#SBATCH --array=0-3\n#DEPALMA --name grün\necho süß\n", script),
    ".depalmaignore": ("*.bin\ngrün.dat\n", packed_directory),
    "requirements.txt": ("numpy\n" + REMARK, lambda path: code_log.packed(ROOT / "examples" / "hello.py", None, path)),
    "token": (TOKEN + "\n", lambda path: contexts.resolve("http://a:1", token_file=path, environ={}).token),
    "agent.token": (TOKEN + "\n", lambda path: config.read_agent_token(path.parent)),
}


@pytest.mark.parametrize("name", SAMPLES)
def test_however_it_is_saved(name, tmp_path):
    (text, read), path = SAMPLES[name], tmp_path / name
    path.write_bytes(text.encode())
    expected = read(path)
    for way, save in WAYS.items():
        path.write_bytes(save(text))
        assert read(path) == expected, way
    for data, cause in (
        (b"#\nab\0cd\n", "UTF-8, line 2 has a NUL"),
        ("#\nab".encode("utf-16")[:-1], "UTF-16.*line 2"),
        ("#\nab".encode("utf-16-le"), "NUL byte; save it as UTF-8"),
        ("#\nab".encode("utf-32"), "NUL byte; save it as UTF-8"),
        ("#\ngrün: 1\n".encode("cp1252"), "in line 2; save it as UTF-8"),
    ):
        path.write_bytes(data)
        with pytest.raises(Exception, match=f"{name}: .*{cause}"):
            read(path)


def test_any_text_comes_back():
    rng = random.Random(3)
    for _ in range(300):
        text = "".join(rng.choices("ab \n\f\x85\u2028ü日😀", k=rng.randrange(20)))
        for way in ("notepad", "cr", "powershell", "big-endian"):
            assert saved_text.decode(WAYS[way](text), "f") == text


@pytest.mark.parametrize(
    "mail",
    [
        lambda text: "\r\n".join(textwrap.wrap(text, 20)) + "\r\n",
        lambda text: "".join(f"> > {line} \n" for line in textwrap.wrap(text, 20)),
        lambda text: f"\ufeff\n\xa0“{text[:9]}\u200b\xad{text[9:]}”\r",
    ],
)
def test_secrets_survive_a_mail(mail):
    assert contexts.resolve("http://a:1", environ={"DEPALMA_TOKEN": mail(TOKEN)}).token == TOKEN
    joining = JoinString("lab", "h1", ("https://a:1",), "ab" * 32, TOKEN)
    assert JoinString.read(mail(joining.text())) == joining
    assert JoinString.read_from(io.BytesIO(mail(joining.text()).encode())) == joining


def test_a_token_of_somebodys_own_keeps_its_blanks():
    assert saved_text.pasted_secret(f"{TOKEN} and more\n") == f"{TOKEN} and more"


def graph(text):
    return {name: job.spec for name, job in specs_of(yaml_files.parse(text, GraphFile, where="f")).items()}


def test_a_graph_means_what_is_written():
    jobs = graph("""
        jobs:
          no: &common
            command: [sleep, 05, {}, 1e3, =]
            env: {DEBUG: yes, VERSION: 1.10, ZIP: 01234, AT: 18:30, ON: null, EMPTY: , DAY: 2024-13-45}
            start_at: 23:00
            tags: 1.10
            timeout_s: 1h 30m
            priority: 010
            cpus: "2"
            group:
            after:
            alternatives: [{cpus: 1e1, memory: 1 KB}]
          grün: {<<: *common, command: true, after: [no, "3,5-6:any"], hold: yes}
          2.10: {command: x, after: gru\u0308n}
    """)
    first, second = jobs["no"], jobs["grün"]
    assert first.argv == ("sleep", "05", "{}", "1e3", "=")
    assert list(second.env.values()) == ["yes", "1.10", "01234", "18:30", "null", "", "2024-13-45"]
    assert time.strftime("%R", time.localtime(first.start_at)) == "23:00"
    assert (first.tags, first.timeout_s, first.priority, first.cpus, first.group) == (("1.10",), 5400, 10, 2, "")
    assert (first.alternatives[0].cpus, first.alternatives[0].memory_bytes) == (10, 1024)
    assert (second.line, second.hold, [one.job for one in second.after]) == ("true", True, [3, 5, 6, -1])
    assert jobs["2.10"].after[0].job == -2


def test_a_cluster_file_means_what_is_written():
    parsed = config.parse(
        MASTERS + "hosts: [{name: 007, labels: {ram_gb: 128, os: 22.10, in: bu\u0308ro}, owner: {idle_s: 15min}}]\n"
        "settings: {history_days: 2 weeks, archive_bytes: 2G, history_jobs: 1e5, api_tls: off}"
    )
    host, settings = parsed.host("007"), parsed.settings
    assert (host.labels, host.owner.idle_s) == ({"ram_gb": "128", "os": "22.10", "in": "büro"}, 900)
    assert (settings.history_days, settings.archive_bytes, settings.history_jobs) == (14, 2 << 30, 100_000)
    assert parsed.url(parsed.master("1")) == "http://[::1]:7070"


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("  lease_s: 1h30", "line 3: lease_s: '1h30' is ambiguous"),
        ("  history_jobs: 10.000", "write 10000 or 10"),
        ("  history_jobs: 18:30", "'18:30' is not a whole number"),
        ("  lease_s:\xa05\n  history_jobs: 1", "line 3 has a no-break space"),
        ("\tlease_s: 5", "line 3 is indented with a tab"),
        ("\xa0\xa0lease_s: 5", "line 3 is indented with a tab or a no-break space"),
    ],
)
def test_yaml_that_cannot_be_told(line, said):
    with pytest.raises(ConfigError, match=said):
        config.parse(f"{MASTERS}settings:\n{line}\n")


def test_files_keep_their_names_or_are_named(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in ("helper-2.py", "~$Liste.xlsx", "platform.py", "gru\u0308n"):
        Path(name).touch()
    Path("helper.py").symlink_to("helper-2.py")
    assert archive.pack(Path("helper.py"))[0] == "helper.py"
    assert list(dict(task_files.input_members(["helper.py", "~$Liste.xlsx"]))) == ["helper.py", "~$Liste.xlsx"]
    assert list(dict(output_members(tmp_path, ["grün"]))) == ["gru\u0308n"]
    with pytest.raises(archive.ArchiveError, match="would hide the module platform"):
        archive.pack(Path("platform.py"))
    for name, said in (("Helper.py", "Helper.py' and .*helper.py"), ("Icon\r", r"Icon\\r"), ("a\udcfc", "not UTF-8")):
        Path(name).touch()
        with pytest.raises(archive.ArchiveError, match=said):
            archive.pack(tmp_path)
        Path(name).unlink()
