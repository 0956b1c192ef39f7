"""Selecting the files of a lock for a platform, and downloading them."""

from __future__ import annotations

import contextlib
import random
from pathlib import Path

import pytest

from depalma.common.files.package_downloads import download, is_reachable
from depalma.common.files.package_files import PackageProblem, Unreachable, files_of
from depalma.model.software.environments import Platform
from tests.support.package_server import lock_of, serving

DEBIAN = Platform("x86_64", "glibc 2.36")
TAGS = (
    "cp312-cp312-manylinux2014_x86_64", "cp312-cp312-manylinux_2_34_x86_64", "cp312-cp312-manylinux_2_28_aarch64",
    "cp312-cp312-musllinux_1_2_x86_64", "cp39-abi3-manylinux2014_x86_64", "cp313-cp313t-manylinux2014_x86_64",
)  # fmt: skip
WHEELS = ", ".join(f'{{ url = "http://127.0.0.1/a-1%2Bcpu-{tag}.whl" }}' for tag in TAGS)
LOCK = lock_of(
    f'[[packages]]\nname = "a"\nversion = "1+cpu"\nwheels = [{WHEELS}]\n',
    '[[packages]]\nname = "b"\nmarker = "sys_platform == \'win32\'"\nsdist = { path = "b-1.tar.gz" }\n',
    '[[packages]]\nname = "c"\nmarker = "python_full_version < \'3.11.3\'"\nsdist = { path = "c-1.tar.gz" }\n',
)


@pytest.mark.parametrize(
    ("python", "platform", "tag"),
    [
        ("3.12", Platform("x86_64", "glibc 2.31"), TAGS[0]),
        ("3.12.1", DEBIAN, TAGS[1]),
        ("3.12", Platform("aarch64", "glibc 2.36"), TAGS[2]),
        ("3.12", Platform("x86_64", "musl"), TAGS[3]),
        ("3.13", DEBIAN, TAGS[4]),
        ("3.13.2t", DEBIAN, TAGS[5]),
    ],
)
def test_the_most_specific_wheel_that_runs_there_is_taken(python: str, platform: Platform, tag: str) -> None:
    assert [file.name for file in files_of(LOCK, python, platform)] == [f"a-1+cpu-{tag}.whl"]


@pytest.mark.parametrize(("python", "packages"), [("3.11.2", "ac"), ("3.11.7", "a"), ("3.11", "ac")])
def test_markers_count_and_an_unknown_patch_release_gets_all_it_may_need(python: str, packages: str) -> None:
    assert "".join(file.package for file in files_of(LOCK, python, DEBIAN)) == packages


def test_a_package_without_a_file_for_the_platform_is_named() -> None:
    with pytest.raises(PackageProblem, match=r"a 1\+cpu has no wheel for Python 3.8 on x86_64 with glibc 2.36"):
        files_of(LOCK, "3.8", DEBIAN)


def test_a_damaged_lock_gives_plain_file_names_or_a_message() -> None:
    rng = random.Random(1)
    for _ in range(200):
        at = rng.randrange(len(LOCK))
        text = LOCK[:at] + rng.choice(["", "%2F..", '"', "1", "[", "-", "\n"]) + LOCK[at + rng.randrange(9) :]
        with contextlib.suppress(PackageProblem):
            assert not any("/" in file.name for file in files_of(text, "3.11", Platform("x86_64", "glibc 2.17")))


def test_only_whole_and_right_files_are_kept_and_none_is_downloaded_twice(tmp_path: Path) -> None:
    with serving() as server:
        good, changed, gone = files_of(lock_of(*map(server.wheel, ("good", "changed", "gone"))), "3.12", DEBIAN)
        server.files[changed.name] += b"!"
        del server.files[gone.name]
        with pytest.raises(PackageProblem, match="but the lock expects"):
            download([good, changed], tmp_path)
        with pytest.raises(PackageProblem, match="HTTP 404"):
            download([good, gone], tmp_path)
        assert [is_reachable(url, 30) for url in (good.url, gone.url, tmp_path.as_uri())] == [True, False, False]
    assert server.downloads["good"] == 1
    with pytest.raises(Unreachable, match="refused"):
        download([gone], tmp_path)
    assert [path.name for path in tmp_path.iterdir()] == [good.name]
