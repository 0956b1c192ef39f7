"""Real libraries with native thread pools, which a fork does not copy."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.fake_leader import AgentProcess, FakeLeader
from tests.support.source_tasks import Slot

pytestmark = [pytest.mark.asyncio(loop_scope="module"), pytest.mark.long]

COMPUTATIONS = {
    "jax": "import jax.numpy as jnp\ndef compute(): return int((jnp.ones((300, 300)) @ jnp.ones((300, 300)))[0, 0])",
    "polars": "import polars\ndef compute(): return len(polars.DataFrame({'a': range(300)}).group_by('a').len())",
    "sklearn": """
import numpy, sklearn.cluster
def compute():
    points = numpy.arange(3000.0).reshape(-1, 1)
    return len(sklearn.cluster.KMeans(2, random_state=0).fit_predict(points)) // 10
""",
}
TWO_THREADS = {"OMP_NUM_THREADS": "2", "JAX_PLATFORMS": "cpu"}


@pytest.fixture(scope="module")
def agent_settings() -> dict[str, Any]:
    return {"slots": 1}


@pytest.fixture(scope="module")
def slot(pair: tuple[FakeLeader, AgentProcess]) -> Slot:
    return Slot(*pair)


@pytest.mark.parametrize("library", COMPUTATIONS)
async def test_a_module_that_computes_at_import_works_in_the_second_task(slot: Slot, library: str) -> None:
    env = TWO_THREADS | slot.agent.install(f"uses_{library}", f"{COMPUTATIONS[library]}\ncompute()")
    computes = f"import uses_{library}; it = uses_{library}.compute()"

    assert await slot.run(computes, computes, isolate=True, env=env, user=library) == [300, 300]


async def test_numpy_can_be_preloaded_because_its_threads_are_prepared_for_forks(slot: Slot) -> None:
    computes = "it = 'numpy' in sys.modules; import numpy; numpy.ones((300, 300)) @ numpy.ones((300, 300))"
    assert await slot.run(computes, computes, isolate=True, preload=("numpy",), env=TWO_THREADS) == [True, True]


async def test_polars_starts_as_many_threads_as_the_task_has_cpus(slot: Slot) -> None:
    assert await slot.run("import polars; it = polars.thread_pool_size()", cpus=1) == [1]
