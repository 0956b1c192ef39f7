"""Requirements files that mean the same on every host."""

from __future__ import annotations

import pytest

from depalma.model.software.requirements import BadRequirements, as_sent


def test_indexes_markers_and_addresses_are_sent_as_they_are() -> None:
    data = (
        b"# tools\n--no-index\n--find-links /srv/wheels\nnumpy==2.1 ; python_version > '3.10'\nurl @ https://x/y.whl\n"
    )
    data += b"-f https://me:${PASSWORD}@x/\n-i https://${TOKEN}@x/\ngit+ssh://git@x/y.git@v1\ngit+https://x/y.git@v1\n"
    assert as_sent(data, "r.txt") == data


@pytest.mark.parametrize(
    "line",
    [
        "--extra-index-url http://lab:secret@x/simple",
        "y @ git+HTTPS://secret@x/y.git",
        "# -i https://me@lab:secret@x",
        "-r https://${USER}:secret@x/more.txt",
    ],
)
def test_a_login_is_refused_and_not_repeated(line: str) -> None:
    """Every user can read the stored file."""
    with pytest.raises(BadRequirements, match=r"line 2: .*\.netrc") as refusal:
        as_sent(f"a\n{line}\n".encode(), "r.txt")
    assert "secret" not in str(refusal.value)


@pytest.mark.parametrize(
    ("data", "words"),
    [
        (b"", "r.txt: names no requirement"),
        (b"# nothing\n\n", "r.txt: names no requirement"),
        (b"a\n-r other.txt\n", "r.txt, line 2: '-r other.txt' given"),
        (b"-rother.txt\n", "line 1"),
        (b"--constraint=c.txt\n", "line 1"),
        (b"-e .\n", "line 1"),
        (b"./local.whl\n", "a path of this machine"),
        (b"/home/me/local.whl\n", "a path of this machine"),
        (b"--find-links wheels\na\n", "an absolute path"),
        (b"-f./wheels\na\n", "an absolute path"),
        (b"\xff\n", "not UTF-8"),
        (b"a" * 2_000_000, "at most 1048576"),
    ],
)
def test_what_only_this_machine_has_is_refused(data: bytes, words: str) -> None:
    with pytest.raises(BadRequirements, match=words.replace(".", r"\.")):
        as_sent(data, "r.txt")
