"""A project or an image brings older releases of Depalma's dependencies, which then come before the lent ones."""

import os
import subprocess
import sys

import pytest

from tests.system.calm import CALM, START_S

OLD_PACKAGES = os.environ.get("DEPALMA_TEST_OLD_PACKAGES", "")
pytestmark = pytest.mark.skipif(not OLD_PACKAGES, reason="needs what bin/test --suite projects installs")


def test_a_function_says_that_cloudpickle_is_too_old(start_cluster):
    cluster = start_cluster(masters=1, agents=1, settings=CALM, start_s=START_S)
    with cluster.client() as client:
        future = client.executor(env={"PYTHONPATH": OLD_PACKAGES}).submit(lambda: 1)
        with pytest.raises(AttributeError, match="has an old cloudpickle"):
            future.result(60)
    assert cluster.stop() == []


def test_a_broken_download_is_resumed_by_urllib3_1_26():
    test = "tests/unit/test_package_downloads.py::test_a_broken_download_is_resumed"
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", test]
    done = subprocess.run(command, env=os.environ | {"PYTHONPATH": OLD_PACKAGES}, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout
