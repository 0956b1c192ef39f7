"""The functions, classes and large data of a script go to the workers of another release, and come back from them."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.compat.mixed_cluster import MixedCluster
from tests.compat.releases import COMMITS, Release, need_agents_of, released, today

pytestmark = pytest.mark.long

SCRIPT = """
import abc, dataclasses, enum, os, pathlib, typing
import depalma
from depalma import Client, JobFailed

class Access(enum.Flag):
    READ, WRITE = 1, 2

class Row(typing.NamedTuple):
    key: str

@dataclasses.dataclass
class Config(abc.ABC):
    access: Access
    rows: list = dataclasses.field(default_factory=list)

    def extended(self, key):
        return Config(self.access | Access.WRITE, [*self.rows, Row(key + SUFFIX)])

class Refused(Exception):
    pass

def work(config):
    if not isinstance(config, Config):
        raise Refused(config)
    return config.extended("a")

class Model:
    loads = 0

    def setup(self):
        self.loads += 1

    def __call__(self, item):
        return self.loads

SUFFIX = "!"
given = Config(Access.READ)
with Client() as client, client.executor() as executor:
    found = [client.submit(work, given).result(), *client.map(work, [given]).results()]
    found += [executor.submit(function, given).result() for function in (work, lambda config: work(config))]
    found += executor.map(given.extended, iter("a"))
    assert found == [work(given)] * 5, found
    assert set(client.map(Model(), range(5)).results()) == {0 if depalma.__version__ == "0.1.0" else 1}
    error = client.submit(work, 1).exception()
    print(isinstance(error, JobFailed), type(error.__cause__) is Refused)

    data = os.urandom(3_000_000)
    pathlib.Path("given").write_bytes(data)
    assert client.submit(bytes.upper, data).result() == data.upper()
    job = client.command(["cp", "given", "made"], inputs=["given"], outputs=["made"])
    next(iter(job.as_completed())).outputs("back")
    assert [path.read_bytes() for path in pathlib.Path("back").rglob("made")] == [data]
"""


@pytest.fixture(params=COMMITS)
def old(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Release:
    return released(request.param, tmp_path_factory)


@pytest.fixture(scope="module")
def todays_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MixedCluster]:
    with MixedCluster(tmp_path_factory.mktemp("today"), today(), masters=1, agents=1) as cluster:
        cluster.start(today())
        yield cluster


def run_script(client: Release, cluster: MixedCluster, directory: Path) -> None:
    (directory / "main.py").write_text(SCRIPT)
    assert client.run("main.py", folder=directory, **cluster.variables).stdout == "True True\n"


def test_todays_client_on_a_released_cluster(old: Release, tmp_path: Path) -> None:
    need_agents_of(old)
    with MixedCluster(tmp_path, old, masters=1, agents=1) as cluster:
        cluster.start(old)
        run_script(today(), cluster, tmp_path)


def test_a_released_client_on_todays_cluster(old: Release, todays_cluster: MixedCluster, tmp_path: Path) -> None:
    run_script(old, todays_cluster, tmp_path)
