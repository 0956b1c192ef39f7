"""What is written above the scratch directories is named, unless it is Depalma's own."""

import importlib
import sys

from tests.system.one_master import small_cluster  # noqa: F401


def test_a_name_in_any_encoding_is_named(client):
    job = client.command(["sh", "-c", r'touch "../$(printf "r\351sultat")"'], inputs=[__file__]).wait(100)
    assert [(task.state, task.attempt) for task in job.tasks()] == [("succeeded", 1)]
    assert "has written above its scratch directory: ../r" in job.logs(stream="stderr")


def test_the_modules_of_a_call_are_not_named(client, tmp_path, monkeypatch, wait_until):
    begun, called = tmp_path / "begun", tmp_path / "called"
    line = f"touch {begun}; until [ -e {called} ]; do sleep 0.05; done"
    job = client.command(["sh", "-c", line], inputs=[__file__])
    (tmp_path / "of_the_caller.py").write_text("def one():\n    return 1\n")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setitem(sys.modules, "of_the_caller", importlib.import_module("of_the_caller"))
    wait_until(begun.exists)
    assert client.submit(sys.modules["of_the_caller"].one).result(100) == 1
    called.touch()
    assert job.wait(100).logs(stream="stderr") == ""
