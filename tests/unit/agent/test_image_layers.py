"""Layers are untrusted input: they are merged as OCI says, and nothing is written outside the image."""

from __future__ import annotations

import gzip
import io
import os
import random
import tarfile
from contextlib import suppress
from pathlib import Path

import pytest

from depalma.agent.images.layers import unpack_layer, zstd
from depalma.agent.images.merging import MergedLayers
from depalma.common.images.errors import ImageError
from depalma.model.software.images import MAX_LAYER_BYTES
from tests.support.images import hardlink, member, symlink, tar_of


def merged(directory: Path, *archives: bytes) -> dict[str, bytes]:
    """Makes `directory/root`, and returns its regular files."""
    layers, root = MergedLayers(), directory / "root"
    for number, archive in enumerate(archives):
        (directory / str(number)).mkdir(parents=True)
        unpack_layer(io.BytesIO(archive), directory / str(number), lambda _: None)
        layers.apply(directory / str(number))
    layers.write(root)
    paths = [Path(above, name) for above, _, names in os.walk(root) for name in names]
    return {str(path.relative_to(root)): path.read_bytes() for path in paths if not path.is_symlink()}


def test_whiteouts_hide_only_lower_layers_wherever_they_stand(tmp_path):
    lower = tar_of(*map(member, ("a/old", "a/deep/old", "b", "c/x")))
    upper = tar_of(*map(member, ("a/deep/new", "a/.wh..wh..opq", "b", ".wh.b", ".wh.c", "none/.wh.x", ".wh...")))
    assert merged(tmp_path, lower, upper).keys() == {"a/deep/new", "b"}


def test_a_directory_that_replaces_a_link_leaves_its_target_alone(tmp_path):
    lower = tar_of(member("usr/lib/a"), member("usr/lib/sub/a"), symlink("lib", "usr/lib"))
    upper = tar_of(*map(member, ("lib/", "lib/.wh..wh..opq", "lib/b", "lib/sub/", "lib/sub/.wh..wh..opq")))
    assert merged(tmp_path, lower, upper).keys() == {"usr/lib/a", "usr/lib/sub/a", "lib/b"}


def test_a_hard_link_keeps_its_contents_when_the_original_is_replaced(tmp_path):
    upper = tar_of(hardlink("b", "./a"), member("a", b"new"))
    assert merged(tmp_path, tar_of(member("a", b"old")), upper) == {"a": b"new", "b": b"old"}


def test_odd_modes_and_owners_stay_usable_and_lend_nothing(tmp_path):
    members = member("d/", mode=0), member("d/shadow", mode=0, uid=1 << 40, mtime=-5), member("d/su", mode=0o6711)
    assert merged(tmp_path, tar_of(*members, member("disk", type=tarfile.BLKTYPE))).keys() == {"d/shadow", "d/su"}
    modes = [(tmp_path / "root" / name).stat().st_mode & 0o7777 for name in ("d", "d/shadow", "d/su")]
    assert modes == [0o700, 0o400, 0o711]


def test_an_oversized_file_is_refused_by_its_header(tmp_path):
    with pytest.raises(ImageError, match="more than 64"):
        merged(tmp_path, member("huge", size=MAX_LAYER_BYTES + 1)[0].tobuf())


def test_no_layer_reaches_outside(tmp_path):
    outside = tmp_path / "outside"
    outside.mkdir()
    (outside / "a").write_text("secret")
    before = outside.stat().st_ctime_ns, (outside / "a").stat().st_ctime_ns
    rng, made = random.Random(1), 0
    starts, endings = (
        ["a", "b", ".", "..", "../../outside", str(outside)],
        ["", "", "/", "/a", "/.wh.a", "/.wh..wh..opq"],
    )

    def any_member():
        name, target = (rng.choice(starts) + rng.choice(endings) for _ in range(2))
        return rng.choice([member(name), symlink(name, target)] * 4 + [hardlink(name, target)])

    for number in range(150):
        with suppress(ImageError):
            files = merged(tmp_path / str(number), *(tar_of(*(any_member() for _ in range(3))) for _ in range(2)))
            assert b"secret" not in files.values()
            made += 1
        assert set(os.listdir(tmp_path / str(number))) <= {"0", "1", "root"}
    assert made > 30
    assert (outside.stat().st_ctime_ns, (outside / "a").stat().st_ctime_ns) == before


def test_a_damaged_archive_is_refused_or_complete(tmp_path):
    rng, sound = random.Random(2), tar_of(member("a" * 150, b"1"), member("b", b"2"), member("c", b"3"))[:4096]
    for number in range(100):
        data = bytearray(gzip.compress(sound, mtime=0) if number % 2 else sound)
        data[rng.randrange(len(data))] ^= rng.randrange(1, 256)
        with suppress(ImageError):
            assert len(merged(tmp_path / str(number), bytes(data))) == 3


def zstd_after_a_skippable_frame(data: bytes) -> bytes:
    return b"\x53\x2a\x4d\x18\x01\0\0\0x" + zstd.compress(data)


@pytest.mark.parametrize("compress", [bytes, gzip.compress, zstd.compress, zstd_after_a_skippable_frame])
def test_an_archive_may_be_empty_or_end_right_after_its_last_file(tmp_path, compress):
    archive, end_of_file = tar_of(member("a", b"1"), member("b", b"22")), 3 * tarfile.BLOCKSIZE + 2
    assert merged(tmp_path / "empty", compress(b"")) == {}
    for size in (end_of_file, end_of_file + 1, 4 * tarfile.BLOCKSIZE, 5 * tarfile.BLOCKSIZE):
        assert merged(tmp_path / str(size), compress(archive[:size])) == {"a": b"1", "b": b"22"}
    with pytest.raises(ImageError, match="not a valid tar archive"):
        merged(tmp_path / "cut", compress(archive[: end_of_file - 1]))
