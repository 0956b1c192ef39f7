"""For the Python programs of this directory: brings them into the checkout's virtual environment (environment.sh)."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
VENV = ROOT / ".venv"
#: What environment.sh makes instead where `.venv` is a user's installation.
SPARE_VENV = ROOT / ".venv-checkout"


def settle() -> None:
    """Goes on with the Python of `.venv`. Where there is none, this one will do if it can; if not, `.venv` is made."""
    sys.path[0] = str(ROOT)
    if Path(sys.prefix).resolve() in (VENV.resolve(), SPARE_VENV.resolve()):
        return
    python = VENV / "bin" / "python"
    if not python.exists():
        if _suffices():
            return
        make = '. "$0"; ensure_venv "$root/.venv" ""'
        made = subprocess.run(["bash", "-euc", make, str(ROOT / "bin" / "environment.sh")], stdout=sys.stderr)
        if made.returncode:
            sys.exit(made.returncode)
    os.execv(python, [str(python), os.path.abspath(sys.argv[0]), *sys.argv[1:]])


def _suffices() -> bool:
    """Returns whether this Python can run every program of the package."""
    try:
        import depalma.ctl.main
        import depalma.master.daemon
        import depalma.remote  # noqa: F401
    except ImportError, SyntaxError:
        return False
    return True
