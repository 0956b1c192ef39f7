"""The functions and classes of a script go to the workers of another release, and come back from them."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.compat.mixed_cluster import MixedCluster
from tests.compat.releases import Release
from tests.compat.test_mixed_releases import client_and_cluster, old  # noqa: F401

pytestmark = pytest.mark.long

SCRIPT = """
import abc, dataclasses, enum, typing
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
"""


def test_a_script_with_classes_runs(client_and_cluster: tuple[Release, Release], tmp_path: Path) -> None:  # noqa: F811
    mine, theirs = client_and_cluster
    (tmp_path / "main.py").write_text(SCRIPT)
    with MixedCluster(tmp_path, theirs, masters=1, agents=1) as cluster:
        cluster.start(theirs)
        where = {"DEPALMA_MASTERS": ",".join(cluster.urls), "DEPALMA_TOKEN_FILE": str(cluster.token_file)}
        assert mine.run("main.py", folder=tmp_path, **where).stdout == "True True\n"
