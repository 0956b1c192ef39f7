"""The usual header is written and read as `tarfile` does it."""

from __future__ import annotations

import io
import random
import tarfile

from depalma.common.files.tar_headers import USUAL_BYTES, usual_header, usual_member
from tests.support.seeds import SEED


def random_file(rng: random.Random) -> tuple[str, int, int, str]:
    name = "".join(rng.choices("ab /.\n\\=" + rng.choice(("", "ü\udcff")), k=rng.choice((1, 20, 99, 100, 101))))
    size_bytes = rng.choice((0, rng.randrange(10**6), 8**11 - 1, 8**11))
    mtime = f"{rng.choice(('', '', '-'))}{rng.randrange(10 ** rng.randrange(20))}.{rng.randrange(10**9):09}"
    return name, rng.randrange(0o1000), size_bytes, mtime


def facts(member: tarfile.TarInfo) -> tuple[object, ...]:
    return member.name, member.type, member.mode, member.size, member.linkname, member.sparse, member.pax_headers


def test_it_has_the_bytes_of_tarfile_or_is_left_to_that() -> None:
    rng = random.Random(SEED)
    for _ in range(500):
        name, mode, size_bytes, mtime = random_file(rng)
        info = tarfile.TarInfo(name)
        info.mode, info.size, info.pax_headers = mode, size_bytes, {"mtime": mtime}
        is_usual = name.isascii() and len(name) <= 100 and size_bytes < 8**11

        assert usual_header(name, mode, size_bytes, mtime) == (info.tobuf(tarfile.PAX_FORMAT) if is_usual else None)


def test_a_header_is_read_as_tarfile_reads_it_and_a_damaged_one_is_left_to_that() -> None:
    rng = random.Random(SEED)
    for _ in range(1000):
        name, mode, size_bytes, mtime = random_file(rng)
        if (header := usual_header(name, mode, size_bytes, mtime)) is None:
            continue
        assert (usual_member(header) is None) == mtime.startswith("-")
        assert usual_member(header[: rng.randrange(USUAL_BYTES)]) is None
        damaged = bytearray(header)
        damaged[rng.randrange(3) * 512 + rng.randrange(rng.choice((160, 512)))] = rng.choice(b"\0\xff07 -x")
        for head in (header, bytes(damaged)):
            if member := usual_member(head):
                with tarfile.TarFile(fileobj=io.BytesIO(head)) as tar:
                    assert facts(member) == facts(tar.next())
