"""Modes, links and names of the files that travel to and from tasks."""

from __future__ import annotations

import contextlib
import io
import mmap
import os
import random
import stat
import subprocess
import tarfile
from pathlib import Path

import pytest

from depalma.client.transfers.task_archives import pack_inputs
from depalma.common.files import archive, task_files
from depalma.common.files.chunking import manifest_of
from depalma.errors import ArchiveError
from tests.support import random_directories
from tests.support.directories import output_members, write_files
from tests.support.random_directories import MIB, describe


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    for name in ("a/x.csv", "a/deep/y.csv", "b/x.csv"):
        path = tmp_path / "project" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(name)
    monkeypatch.chdir(tmp_path / "project")


def packed(members, **options) -> bytes:
    target = io.BytesIO()
    task_files.write_archive(members, target, **options)
    return target.getvalue()


def transferred(members, **options) -> Path:
    task_files.unpack(packed(members, **options), Path("../arrived"))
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
    members = output_members(Path.cwd(), ["best", "loop", "dangling"])
    assert (transferred(members) / "best").read_text() == "a/deep/y.csv"
    assert [name for name, _, _ in archive.files_in(packed(members), task_files.LIMITS)] == ["a/deep/y.csv"]


def test_no_archive_of_links_and_second_names_leads_out_of_its_directory(tmp_path):
    chance = random.Random(1)

    def path(*parts):
        return "/".join(chance.choices(parts, k=chance.randint(1, 3)))

    accepted = 0
    for number in range(800):
        data = io.BytesIO()
        with tarfile.open(fileobj=data, mode="w:gz") as tar:
            for _ in range(chance.randint(1, 3)):
                member = tarfile.TarInfo(path("a", "b"))
                member.type = chance.choice(
                    [tarfile.SYMTYPE, tarfile.SYMTYPE, tarfile.DIRTYPE, tarfile.REGTYPE, tarfile.LNKTYPE]
                )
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
        for found in target.rglob("*"):
            if not Path(os.path.realpath(found)).is_relative_to(target):
                # `realpath` takes the loop `a -> a//b` for `/b`. The kernel does not.
                with pytest.raises(OSError, match="Too many levels"):
                    found.stat()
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


def test_small_files_keep_their_chunks_when_one_is_added_before_them(tmp_path: Path) -> None:
    chance = random.Random(1)
    state = write_files(tmp_path / "state", {str(number): chance.randbytes(4000) for number in range(2000)})
    known = {chunk.hash for chunk in manifest_of(packed(task_files.input_members([state]), compress=False))}
    (state / "0 is new").write_text("step 2")

    chunks = manifest_of(packed(task_files.input_members([state]), compress=False))

    assert sum(chunk.size_bytes for chunk in chunks if chunk.hash not in known) < chunks.size_bytes / 5


@pytest.mark.parametrize("compact", [False, True])
@pytest.mark.parametrize("seed", range(20, 23))
def test_a_random_directory_comes_back(seed, compact):
    random_directories.make("d", seed)

    transferred(task_files.input_members(["d"]), compact=compact)

    assert describe("../arrived/d") == describe("d")


def test_tar_and_the_page_read_a_compact_archive(tmp_path):
    random_directories.make("d", 1)
    data = packed(task_files.input_members(["d"]), compact=True)

    subprocess.run(["tar", "xzf", "-"], input=data, cwd=tmp_path, check=True, capture_output=True)

    unpacked = describe(f"{tmp_path}/d")
    assert all(facts.get("contents") == unpacked[name].get("contents") for name, facts in describe("d").items())
    for name, size_bytes, pieces in archive.files_in(data, task_files.LIMITS):
        assert (size_bytes, b"".join(pieces)) == (os.path.getsize(name), Path(name).read_bytes())


def test_the_second_name_of_an_input_has_its_times():
    os.utime("a/deep/y.csv", (5, 5))
    transferred(task_files.input_members(["a/deep"]))
    assert describe("../arrived/a/deep") == describe("a/deep")


def test_an_output_link_may_climb_out_of_a_real_directory_only():
    for name, text in {"inner": "a/../b/x.csv", "top": ".", "outer": "top/../x"}.items():
        Path(name).symlink_to(text)
    assert files_below(transferred(output_members(Path.cwd(), ["*er"]))) == ["b/x.csv", "inner"]


@pytest.mark.parametrize("through_map", [False, True])
def test_a_file_that_changes_while_it_is_read_is_read_again_or_named(through_map):
    Path("busy").write_bytes(bytes(3 * MIB))
    members, steps = task_files.input_members(["b", "busy", "a=z"]), iter(range(1, 3))
    with open("busy", "r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:
        mapped[0] = mapped[-1] = 0  # Further writes to these pages do not change the time of the file.

        def write(_read_bytes):
            if step := next(steps, 0):
                mapped[0] = mapped[-1] = step
                if not through_map:
                    os.utime("busy", (step, step))

        options = {"progress": write, "rereads_recent": through_map}
        assert (transferred(members, **options) / "busy").read_bytes() == mapped[:]

        steps = iter(range(3, 255))
        with pytest.raises(ArchiveError, match="'busy' changed while it was read"):
            packed(members, **options)


def test_random_extended_headers_give_no_other_error_and_reach_nothing_outside(tmp_path):
    chance = random.Random(1)
    keys = ["mtime", "size", "GNU.sparse.map", "GNU.sparse.size", archive.SAME_FILE_HEADER]
    values = ["", "a", "nan", "1e999", "-1", "5", "0,5", "9,2,3,1", "0,9999", "-4,4", "9" * 30, "../project/b/x.csv"]
    for number in range(300):
        data = io.BytesIO()
        with tarfile.open(fileobj=data, mode="w:gz") as tar:
            for name in "ab":
                member = tarfile.TarInfo(name)
                member.size, member.pax_headers = 5, {chance.choice(keys): chance.choice(values)}
                tar.addfile(member, io.BytesIO(b"12345"))
        with contextlib.suppress(ArchiveError):
            task_files.unpack(data.getvalue(), tmp_path / str(number))
    assert os.stat("b/x.csv").st_nlink == 1


def test_an_absolute_name_of_an_input_is_refused(tmp_path):
    (tmp_path / "b=").mkdir()
    for name in ("a", "b=/c"):
        (tmp_path / name).touch()
    pack_inputs([f"{tmp_path}/a=app/a", f"{tmp_path}/b=/c"], (), progress=False)
    with pytest.raises(ArchiveError, match="give a relative NAME"):
        pack_inputs([f"{tmp_path}/a=/app/a"], (), progress=False)
