"""A real kernel: progress, objects and a restart."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

import pexpect
from jupyter_client.manager import start_new_kernel

from depalma import Client
from tests.system.one_master import small_cluster  # noqa: F401


def test_a_notebook_shows_progress_and_is_restarted_with_pending_calls(
    environment: dict[str, str], tmp_path: Path, client: Client
) -> None:
    manager, kernel = start_new_kernel(env={**environment, "HOME": str(tmp_path)}, cwd=str(tmp_path))

    def cell(code: str) -> list[str]:
        """Returns the HTML that it shows."""
        outputs: list[Any] = []
        reply = kernel.execute_interactive(code, output_hook=outputs.append, timeout=60)["content"]
        assert reply["status"] == "ok", reply
        return [html for output in outputs if (html := output["content"].get("data", {}).get("text/html"))]

    try:
        first, *_, last = cell("from depalma import *; c = Client(); progress(c.map(lambda x: 1 / x, [0, 1]))")
        assert "0 of 2 tasks" in first
        assert '<progress value="2" max="2"></progress> 2 of 2 tasks, 1 failed' in last
        assert "<td>&lt;lambda&gt;</td>" in cell("c.jobs()")[0]
        assert "<td>&lt;lambda&gt;</td>" in cell("c.jobs()[:3]")[0]
        cell("async with AsyncClient() as a: assert await (await a.submit(abs, -1)) == 1")
        cell("ex = c.executor(name='left', hold=True); values = ex.map(abs, range(100))")
        manager.shutdown_wait_time = 600  # it must end by itself
        manager.restart_kernel()
        kernel.wait_for_ready(60)
        (left,) = client.jobs(name="left")
        assert (left.tasks.queued, left.open) == (100, False)
        client.release(left.id)
        cell(f"from depalma import *; assert sum(Client().job({left.id}).results()) == 4950")
    finally:
        kernel.stop_channels()
        manager.shutdown_kernel(now=True)


def test_debug_enters_a_call_of_a_kernel_that_has_ended(environment: dict[str, str], tmp_path: Path) -> None:
    environment |= {"HOME": str(tmp_path), "NO_COLOR": "1"}
    manager, kernel = start_new_kernel(env=environment, cwd=str(tmp_path))
    cells = (
        "import asyncio, depalma; client = depalma.Client(); offset = 21",
        "class Model:\n    async def ratio(self, number):\n        half = number // 2\n"
        "        await asyncio.sleep(0)\n        return 1 / (half - offset)",
        "future = client.submit(Model().ratio, 42); future.exception(); offset = 0; print(future.job_id)",
        "future.run_here()",  # The kernel's own event loop is running.
    )
    outputs: list[Any] = []
    try:
        replies = [kernel.execute_interactive(cell, output_hook=outputs.append, timeout=60) for cell in cells]
    finally:
        kernel.stop_channels()
        manager.shutdown_kernel(now=True)
    assert [reply["content"].get("ename") for reply in replies] == [None, None, None, "ZeroDivisionError"]
    job = int("".join(output["content"].get("text", "") for output in outputs))

    words = ["-m", "IPython", "--simple-prompt", "--colors=nocolor", "--no-confirm-exit"]
    with pexpect.spawn(sys.executable, words, env=environment, cwd=tmp_path, encoding="utf-8", timeout=60) as shell:
        for prompt, line, answer in (
            ("In [1]", f"import depalma; next(depalma.Client().job({job}).as_completed()).run_here()", "ZeroDivision"),
            ("In [2]", "%debug", "return 1 / (half - offset)"),
            ("ipdb>", "p half * 100 + offset", "2121"),
            ("ipdb>", "ll", "half = number // 2"),
            ("ipdb>", "q", ""),
            ("In [3]", "'offset' in globals()", "False"),
        ):
            shell.expect_exact(prompt)
            shell.sendline(line)
            shell.expect_exact(answer)
        shell.sendline("exit")
        shell.expect(pexpect.EOF)
