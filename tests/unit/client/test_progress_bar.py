"""The one progress bar, at a terminal and in a log."""

from __future__ import annotations

import os
import sys

import pytest

from depalma.client.output.progress_bar import ProgressBar

SHOW_CURSOR = "\x1b[?25h"


def test_a_log_gets_the_first_and_the_last_state(capsys: pytest.CaptureFixture[str]) -> None:
    with ProgressBar() as bar:
        for done in range(3):
            bar.draw("two\nlines", done / 2, f"{done}/2")
    assert capsys.readouterr().err == f"two lines [{'.' * 20}] 0/2\ntwo lines [{'#' * 20}] 2/2\n"


def test_a_terminal_gets_the_text_as_it_is_and_its_cursor_back(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setenv("COLUMNS", "80")
    screen, device = os.openpty()
    with open(device, "w", encoding="utf-8") as terminal, open(screen, "rb", buffering=0) as reader:
        monkeypatch.setattr(sys, "stderr", terminal)
        streams = sys.stdout, sys.stderr
        with ProgressBar() as bar:
            bar.draw("job [/red]", 0.5, "1/2", note="it waits for [h1]")
            assert (sys.stdout, sys.stderr) == streams
        monkeypatch.undo()
        shown = ""
        while SHOW_CURSOR not in shown:
            shown += reader.read(4096).decode(errors="replace")
    assert [text for text in ("job [/red]", "1/2", "it waits for [h1]") if text not in shown] == []
