"""The errors of programs that write into a data set get advice, and other errors get none."""

import pytest

from depalma.model.output.error_advice import read_only_advice


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        ("lmdb.ReadonlyError: data/db: Permission denied", "lock=False"),
        ("lmdb.Error: data/db: Read-only file system", "lock=False"),
        ("sqlite3.OperationalError: attempt to write a readonly database", "immutable=1"),
        ("PermissionError: [Errno 13] Permission denied: './data/a.lock'", "the data set at data is read-only"),
    ],
)
def test_advice_fits_the_library(error, expected):
    assert expected in read_only_advice(error, ["data"])


def test_an_error_about_another_directory_gets_no_advice():
    assert read_only_advice("reading data/a\nPermission denied: 'metadata/a'", ["data"]) == ""
