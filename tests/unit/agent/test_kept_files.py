"""The files that a command has written in its image move to its scratch directory as they are."""

import os
import shutil
import stat
import subprocess
import sys

from depalma.agent.monitor.image_changes import ImageChanges
from depalma.agent.monitor.image_roots import KEPT_NOTE, LOWER, ROOT_SUFFIX, UPPER
from depalma.agent.monitor.kept_files import KeptFiles

KEEP = """
import sys
from depalma.agent.monitor.image_changes import ImageChanges
from depalma.agent.monitor.kept_files import KeptFiles
list(KeptFiles(ImageChanges(sys.argv[1])).keep())
"""
OBEYING_MODES = ["setpriv", "--bounding-set", "-dac_override,-dac_read_search"] if os.geteuid() == 0 else []


def test_read_only_directories_keep_their_modes_and_links(tmp_path):
    scratch, root = tmp_path / "0", tmp_path / f"0{ROOT_SUFFIX}"
    written = root / UPPER / "app"
    scratch.mkdir()
    (written / "results/best").mkdir(parents=True)
    (written / "results/__pycache__").mkdir()
    (root / KEPT_NOTE).symlink_to("/app")
    (written / "model").write_text("weights")
    for name in ("results/best", "results", "."):
        (written / name / "link").symlink_to("/app/model")
        (written / name).chmod(0o555)

    subprocess.run([*OBEYING_MODES, sys.executable, "-c", KEEP, scratch], check=True)

    assert not (scratch / "results/__pycache__").exists()
    assert (scratch / "link").read_text() == "weights"
    for name in ("results/best", "results"):
        assert (scratch / name / "link").read_text() == "weights"
        assert stat.S_IMODE((scratch / name).stat().st_mode) == 0o555


def test_a_directory_that_nobody_may_read_is_kept(tmp_path):
    scratch, root = tmp_path / "0", tmp_path / f"0{ROOT_SUFFIX}"
    locked = root / UPPER / "app/locked"
    scratch.mkdir()
    locked.mkdir(parents=True)
    (root / KEPT_NOTE).symlink_to("/app")
    (locked / "model").write_text("weights")
    locked.chmod(0)

    subprocess.run([*OBEYING_MODES, sys.executable, "-c", KEEP, scratch], check=True)

    assert stat.S_IMODE((scratch / "locked").stat().st_mode) == 0
    (scratch / "locked").chmod(0o700)
    assert (scratch / "locked/model").read_text() == "weights"


def keep_copy_of_weights(tmp_path, directory):
    """Returns the scratch directory of a task that has a copy of its image's `v1/weights` in a directory."""
    scratch, root = tmp_path / "0", tmp_path / f"0{ROOT_SUFFIX}"
    of_image, written = root / LOWER / "app", root / UPPER / "app"
    for path in (scratch, of_image / "v1", written / directory):
        path.mkdir(parents=True)
    (root / KEPT_NOTE).symlink_to("/app")
    (of_image / "current").symlink_to("v1")
    (of_image / "v1/weights").write_text("weights")
    shutil.copy2(of_image / "v1/weights", written / directory)
    subprocess.run([sys.executable, "-c", KEEP, scratch], check=True)
    return scratch


def test_a_mere_copy_leaves_no_empty_directory(tmp_path):
    assert os.listdir(keep_copy_of_weights(tmp_path, "v1")) == []


def test_a_copy_in_the_place_of_a_link_is_kept(tmp_path):
    assert (keep_copy_of_weights(tmp_path, "current") / "current/weights").read_text() == "weights"


def test_a_link_in_the_scratch_directory_leads_no_file_out_of_it(tmp_path):
    scratch, root = tmp_path / "0", tmp_path / f"0{ROOT_SUFFIX}"
    for path in (scratch, tmp_path / "data set", root / UPPER / "app/data"):
        path.mkdir(parents=True)
    (root / KEPT_NOTE).symlink_to("/app")
    (scratch / "data").symlink_to(tmp_path / "data set")
    (root / UPPER / "app/data/new").write_text("written")
    kept = KeptFiles(ImageChanges(str(scratch)))

    list(kept.keep())

    assert (os.listdir(tmp_path / "data set"), (scratch / "image-files/data/new").read_text()) == ([], "written")
    assert "has written data/new in the image's /app" in kept.problem()
