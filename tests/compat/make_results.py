"""Stores the results of `results_script.py` in `results/`, as a release writes them under a Python.

    python -m tests.compat.make_results RELEASE PYTHON...

RELEASE is a key of `releases.json`, or `today`. Each PYTHON needs the dependencies of that release, NumPy and attrs.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

from tests.compat.releases import source_of, today

RESULTS = Path(__file__).with_name("results")
SCRIPT = Path(__file__).with_name("results_script.py")


def make(release: str, python: str) -> Path:
    """Writes the archive of one release and one Python, and returns its path."""
    version = subprocess.check_output([python, "-c", "import sys; print('%d.%d' % sys.version_info[:2])"], text=True)
    archive = RESULTS / f"{release}-python{version.strip()}.tar.xz"
    with tempfile.TemporaryDirectory() as temporary:
        directory = Path(temporary)
        source = today().source if release == "today" else source_of(release, directory / "source")
        path = os.pathsep.join(filter(None, [str(source), os.environ.get("PYTHONPATH")]))
        (directory / "results").mkdir()
        shutil.copy(SCRIPT, directory / "script.py")  # The results name its path, which is not to be the checkout's.
        command = [os.path.abspath(shutil.which(python) or python), "script.py", "results"]
        subprocess.run(command, cwd=directory, env={**os.environ, "PYTHONPATH": path}, check=True)
        with tarfile.open(archive, "w:xz") as files:
            for file in sorted((directory / "results").iterdir()):
                files.add(file, file.name)
    return archive


if __name__ == "__main__":
    for each in sys.argv[2:]:
        sys.stdout.write(f"{make(sys.argv[1], each)}\n")
