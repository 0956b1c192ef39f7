"""The list of all that a release offers to programs, made from the code that is installed.

`python -m tests.compat.surface RELEASE` writes it to `surfaces/RELEASE.json`.
"""

from __future__ import annotations

import json
import re
import sys
import tempfile
from functools import cache
from pathlib import Path
from typing import get_type_hints

import depalma

# The only names that users do not know, as nothing that they see lists these. Where one moves, its line here changes.
from depalma.agent.driver import EXIT_CUT_OFF, EXIT_FAULT, EXIT_REFUSED
from depalma.common import config
from depalma.errors import ConfigError
from depalma.master.api.problems import STATUS as STATUS_OF_ERROR_CODES
from depalma.master.state.queries.events import KINDS as EVENT_KINDS
from depalma.model import ERROR_CODES as ERROR_CODES_OF_TASKS
from depalma.remote import EXIT_IN_USE, EXIT_USAGE
from tests.compat.command_surface import command_surface, script_surface
from tests.compat.comparison import Facts, Owners, Surface
from tests.compat.live_surface import live_surface
from tests.compat.python_surface import python_surface
from tests.compat.schema_surface import file_surface

#: How the source says a code: what refuses something takes it first, or as `code=`.
REFUSAL = r'(?:\b(?:Problem|(?:Log)?CommandRejected|Rejected)\(\s*|\bcode=)"([a-z_]+)"'
#: By these Depalma knows its own processes; nobody else reads or sets them.
MARKS = frozenset(["DEPALMA_CGROUPS", "DEPALMA_DEPLOYED", "DEPALMA_LOCAL_CLUSTER", "DEPALMA_PROCESS"])
SURFACES = Path(__file__).parent / "surfaces"


def surface() -> Surface:
    """Returns section → owner → member → facts, as `comparison.py` describes them."""
    with tempfile.TemporaryDirectory(prefix="depalma-surface-") as directory:
        found = live_surface(Path(directory))
        found["files"] = {**_cluster_file(), **script_surface(Path(directory))}
    found["python"] = python_surface()
    found["commands"] = command_surface()
    found["events"] = {"kinds": {kind: {} for kind in EVENT_KINDS}}
    found["exit codes"]["depalma-agent"] = {
        "fault": {"is": EXIT_FAULT}, "usage": {"is": EXIT_USAGE}, "refused or removed": {"is": EXIT_REFUSED},
        "cut off": {"is": EXIT_CUT_OFF}, "folder in use": {"is": EXIT_IN_USE},
    }  # fmt: skip
    found["error codes"] = _error_codes()
    found["environment"]["depalma"] = {name: {} for name in _variables()}
    found["environment"]["a task"] = {
        name: facts for name, facts in found["environment"]["a task"].items() if name not in MARKS
    }
    return found


def text_of(found: Surface) -> str:
    """Returns it as JSON, sorted, each member on a line of its own."""
    sections = []
    for section, owners in sorted(found.items()):
        lines = [
            f"  {json.dumps(owner)}: {{\n"
            + ",\n".join(f"   {json.dumps(name)}: {json.dumps(facts)}" for name, facts in sorted(members.items()))
            + "\n  }"
            for owner, members in sorted(owners.items())
        ]
        sections.append(f" {json.dumps(section)}: {{\n" + ",\n".join(lines) + "\n }")
    return "{\n" + ",\n".join(sections) + "\n}\n"


def _cluster_file() -> Owners:
    """Returns the keys of the cluster file; of those that take a few words, the words as an error names them."""
    found = file_surface("cluster file", get_type_hints(config.parse)["return"])
    for key in ("api_tls", "on_cut_off"):
        try:
            config.parse(f"{{masters: [{{id: m, host: h, dir: d}}], settings: {{{key}: nosuch}}}}")
        except ConfigError as error:
            words = str(error).partition("allowed: ")[2].split(", ")
            found["cluster file.settings"][f".{key}"] = {"takes": [repr(word) for word in words]}
    return found


def _error_codes() -> Owners:
    """Returns the words by which programs tell refusals apart, with their status over HTTP."""
    refusals: dict[str, Facts] = {code: {} for code in re.findall(REFUSAL, _source())} | {
        code: {"is": status} for code, status in STATUS_OF_ERROR_CODES.items()
    }
    return {"refusals": refusals, "tasks": {code: {} for code in ERROR_CODES_OF_TASKS}}


def _variables() -> frozenset[str]:
    return frozenset(re.findall(r'"(DEPALMA_[A-Z_]+)"', _source())) - MARKS


@cache
def _source() -> str:
    package = Path(depalma.__file__).parent
    files = (path for path in package.rglob("*.py") if "testing" not in path.relative_to(package).parts)
    return "\n".join(path.read_text(encoding="utf-8") for path in files)


def main() -> None:
    """Writes the list of the release that is named."""
    (release,) = sys.argv[1:]
    SURFACES.mkdir(exist_ok=True)
    (SURFACES / f"{release}.json").write_text(text_of(surface()), encoding="utf-8")


if __name__ == "__main__":
    main()
