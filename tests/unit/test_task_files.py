"""Modes, links and names of the files that travel to and from tasks."""

from __future__ import annotations

import io
import os
import random
import stat
import tarfile
from pathlib import Path

import pytest

from depalma import archive
from depalma.archive import ArchiveError
from depalma.files import task_files
from depalma.files.chunking import manifest_of


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    for name in ("a/x.csv", "a/deep/y.csv", "b/x.csv"):
        path = tmp_path / "project" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(name)
    monkeypatch.chdir(tmp_path / "project")


def packed(members) -> bytes:
    target = io.BytesIO()
    task_files.write_archive(members, target)
    return target.getvalue()


def transferred(members) -> Path:
    task_files.unpack(packed(members), Path("../arrived"))
    return Path("../arrived")


def files_below(root: Path) -> list[str]:
    return sorted(str(path.relative_to(root)) for path in root.rglob("*") if path.is_symlink() or path.is_file())


@pytest.mark.parametrize(
    ("inputs", "names"),
    [
        ("a/x.csv", "a/x.csv x.csv"),
        ("./a//deep/", "a/deep/y.csv deep/y.csv"),
        ("a/x.csv b/x.csv", "a/x.csv b/x.csv"),
        ("a/deep/y.csv a/deep", "a/deep/y.csv deep/y.csv y.csv"),
        ("b/x.csv b", "b/x.csv x.csv"),
        ("a/x.csv b/x.csv=a", "a x.csv"),
        ("a/x.csv b/x.csv=a/other", "a/other a/x.csv x.csv"),
        ("a/x.csv=z", "z"),
        ("../project/a/x.csv", "x.csv"),
    ],
)
def test_an_input_is_also_found_under_the_path_that_was_typed(inputs, names):
    assert files_below(transferred(task_files.input_members(inputs.split()))) == names.split()


def test_the_second_name_is_nothing_that_older_hosts_would_refuse():
    with tarfile.open(fileobj=io.BytesIO(packed(task_files.input_members(["a/x.csv"])))) as tar:
        assert [(member.name, member.isfile()) for member in tar] == [("x.csv", True)]


def test_a_large_input_takes_its_room_only_once():
    os.truncate("a/x.csv", 20 << 20)
    arrived = transferred(task_files.input_members(["a/x.csv"]))
    assert (arrived / "a/x.csv").samefile(arrived / "x.csv")


@pytest.mark.parametrize("mode", [0o600, 0o400, 0o664, 0o750, 0o4755])
def test_modes_are_kept_except_for_set_id_bits(mode):
    os.chmod("b/x.csv", mode)
    os.chmod("b", 0o710)
    arrived = transferred(task_files.input_members(["b"]))
    assert [stat.S_IMODE((arrived / name).stat().st_mode) for name in ("b", "b/x.csv")] == [0o710, mode & 0o777]


def test_links_among_the_inputs_follow_their_new_names():
    Path("a/other").symlink_to("../b/x.csv")
    Path("a/absolute").symlink_to(Path("a/deep").absolute())
    Path("a/deep/up").symlink_to("..")
    with pytest.raises(ArchiveError, match=r"a/other.*not among the inputs"):
        task_files.input_members(["a"])
    arrived = transferred(task_files.input_members(["a", "b=c"]))
    assert (arrived / "a/absolute/up/other").read_text() == "b/x.csv"
    assert os.readlink(arrived / "a/absolute") == "deep"


def test_a_link_among_the_outputs_brings_what_it_leads_to():
    for name, target in {"best": "last/y.csv", "last": "a/deep", "loop": "loop", "dangling": "gone"}.items():
        Path(name).symlink_to(target)
    members = task_files.output_members(Path.cwd(), ["best", "loop", "dangling"])
    assert (transferred(members) / "best").read_text() == "a/deep/y.csv"
    assert [name for name, _, _ in archive.files_in(packed(members), task_files.LIMITS)] == ["a/deep/y.csv"]


def test_no_archive_of_links_and_second_names_leads_out_of_its_directory(tmp_path):
    chance = random.Random(1)

    def path(*parts):
        return "/".join(chance.choices(parts, k=chance.randint(1, 3)))

    accepted = 0
    for number in range(600):
        data = io.BytesIO()
        with tarfile.open(fileobj=data, mode="w:gz") as tar:
            for _ in range(chance.randint(1, 3)):
                member = tarfile.TarInfo(path("a", "b"))
                member.type = chance.choice([tarfile.SYMTYPE, tarfile.SYMTYPE, tarfile.DIRTYPE, tarfile.REGTYPE])
                member.linkname = path("a", "b", "..", "..", ".", "")
                if chance.random() < 0.3:
                    member.pax_headers = {archive.ALIAS_HEADER: path("a", "b", "c", "c", "..")}
                tar.addfile(member)
        target = tmp_path / str(number) / "files"
        try:
            task_files.unpack(data.getvalue(), target)
        except ArchiveError:
            assert os.listdir(target.parent) == []
            continue
        accepted += 1
        assert os.listdir(target.parent) == ["files"]
        assert all(Path(os.path.realpath(found)).is_relative_to(target) for found in target.rglob("*"))
    assert accepted > 100


def test_an_unchanged_large_file_keeps_its_chunks_and_only_text_is_compressed(tmp_path: Path) -> None:
    weights = random.Random(1).randbytes(8 << 20)
    (tmp_path / "weights").write_bytes(weights)
    archives = []
    for lines in (1, 300_000):
        (tmp_path / "log").write_text("loss 0.5\n" * lines)
        archives.append(packed(task_files.input_members([tmp_path / "log", tmp_path / "weights"])))
    known = {chunk.hash for chunk in manifest_of(archives[0])}

    assert sum(chunk.size_bytes for chunk in manifest_of(archives[1]) if chunk.hash not in known) < 2 << 20
    assert len(archives[1]) < 1.01 * len(weights)
    with tarfile.open(fileobj=io.BytesIO(archives[1])) as ordinary:
        assert ordinary.extractfile("weights").read() == weights
