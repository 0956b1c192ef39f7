"""The output that an agent finds in a sandbox's directory after a power cut."""

from __future__ import annotations

from pathlib import Path

from depalma.agent.sandboxes.task_directories import keep_left_output


def test_zeros_are_trimmed_only_from_output_that_was_still_being_written(tmp_path: Path) -> None:
    own, output = tmp_path / "ann", tmp_path / "output"
    for directory in ("jobs/7", "work/spool", "work/output/7"):
        (own / directory).mkdir(parents=True)
    (own / "work/spool/0.attempt").write_text("7/1.1")
    (own / "work/spool/0.out").write_bytes(b"epoch\0 3\n" + bytes(120))
    (own / "work/output/7/0.1.out").write_bytes(b"archive" + bytes(120))

    keep_left_output(own, output)

    assert (output / "7/1.1.out").read_bytes() == b"epoch\0 3\n"
    assert (output / "7/0.1.out").read_bytes() == b"archive" + bytes(120)
