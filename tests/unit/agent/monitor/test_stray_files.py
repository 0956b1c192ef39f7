"""What a command writes above its scratch directory is named."""

import time

from depalma.agent.monitor import attempt_packages
from depalma.agent.monitor.image_roots import ROOT_SUFFIX
from depalma.agent.monitor.stray_files import CLOCK_OF_FILES, StrayFiles
from depalma.agent.workers.project_copy import COPY_SUFFIX


def test_the_agents_own_directories_are_no_strays(tmp_path):
    strays = StrayFiles(str(tmp_path))
    suffixes = "", ROOT_SUFFIX, f"{ROOT_SUFFIX}.0a1b", attempt_packages.SUFFIX, COPY_SUFFIX
    for name in ("shipped", *(slot + suffix for slot in ("12", "w3") for suffix in suffixes)):
        (tmp_path / name).mkdir()
    assert strays.warning() == ""
    (tmp_path / "12.csv").touch()
    (tmp_path / "2024").mkdir()
    assert ": ../12.csv, ../2024;" in strays.warning()


def test_an_earlier_stray_is_named_only_if_it_is_written_again(tmp_path):
    score = tmp_path / "results/run/score"
    score.parent.mkdir(parents=True)
    score.touch()
    written_ns = time.time_ns()
    while time.clock_gettime_ns(CLOCK_OF_FILES) <= written_ns:
        pass
    strays = StrayFiles(str(tmp_path))
    assert strays.warning() == ""
    score.write_text("new")
    assert ": ../results;" in strays.warning()
