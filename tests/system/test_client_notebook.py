"""A real kernel: progress, objects and a restart."""

from __future__ import annotations

from pathlib import Path
from typing import Any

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
