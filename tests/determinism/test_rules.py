"""All code that the state machine can reach keeps the rules of determinism (depalma/master/state/DESIGN.md)."""

from __future__ import annotations

import ast
import gc
import random
import sys
from pathlib import Path

import pytest

from depalma.master.state.commands import encode
from depalma.master.state.handlers.table import HANDLERS
from depalma.master.state.machine import ClusterStateMachine
from tests.determinism.expression_types import ExpressionTypes
from tests.determinism.planted_commands import new_stage, planted_history
from tests.determinism.reachable_code import Definition, reachable_from
from tests.determinism.rules import Checker
from tests.support.seeds import SEED

pytestmark = pytest.mark.one_python

ROOT = Path(__file__).parents[2]

#: Expressions that break a rule and are deterministic all the same, by their definition in `depalma.master.state`.
EXEMPT = {
    # These values are typed as `Any`, but are numbers or texts.
    "audit.entry_of": ["str(answer)"],
    "audit._described": [
        "map(str, answer)", "map(str, fields['jobs'])", "str(fields.pop(name))", "str(task[0])", "{answer[0]}",
        "{answer[1]}",
    ],
    "handlers.job_control._detail": ["{name}", "{number}"],
    "handlers.validation._ranges_problem": ["{(default if default == low - 1 else low)}"],
    "queue.host_index.HostIndex.of": ["int(job_class.fitting)"],
    # These find the handlers when the program starts.
    "machine.<module>": ["importlib.import_module", "pkgutil.iter_modules"],
    "handlers.table.handler": ["Format.FORWARDREF"],
    # These make snapshots independent of the byte order.
    "completions.Completions.extend": ["sys.byteorder"],
    "completions._little": ["sys.byteorder"],
    # `parts_of` raises this error, with a constant text.
    "handlers.validation._gpus_problem": ["str(error)"],
    # The text was checked to be ASCII.
    "queue.label_constraints._number": ["float(text)"],
    # The function sorts its result.
    "queue.nested_jobs.NestedJobs.waiting": ["host.attempts.keys() & self._by_parent.keys()"],
    # A damaged snapshot gives no state.
    "snapshot.codec.decode": ["{error}"],
}  # fmt: skip

FORBIDDEN = (
    "text.isprintable()", "text.casefold()", "filter(str.isalnum, text)", "anything.isidentifier()", "repr(text)",
    "f'{text!r}'", "f'{[text]}'", "'%r' % text", "'{!r}'.format(text)", "str(error)", "int(text)", "float(text)",
    "map(int, [text])", r"re.match(r'\w', text)", r"re.compile(r'\B', re.ASCII)", "re.compile('a', re.I)",
    "re.compile('(?i)a')", "re.compile(text)", "sum([number])", "number ** number", "math.exp(number)", "hash(text)",
    "list(names)", "[each for each in names]", "','.join(names)", "names.pop()", "max(names, key=len)", "[*names]",
    "urlsplit(text)", "time.time()", "open(text)",
)  # fmt: skip
ALLOWED = (
    "text.strip()", "f'{text} {number} {[text]!a}'", "int(number)", r"re.match(r'\w', text, re.ASCII)",
    "sum(len(each) for each in names)", "sorted(names)", "text in names",
)  # fmt: skip
SAMPLE_IMPORTS = "import math, re, time\nfrom typing import Any\nfrom urllib.parse import urlsplit\n"
SAMPLE_PARAMETERS = "text: str, number: float, names: set[str], error: ValueError, anything: Any"


@pytest.fixture(scope="module")
def reachable() -> list[Definition]:
    starts = (ClusterStateMachine, *HANDLERS.values())
    return reachable_from(ROOT, *(f"{each.__module__}.{each.__name__}" for each in starts))


@pytest.fixture(scope="module")
def samples(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Definition]:
    """A function for each expression of `FORBIDDEN` and `ALLOWED`."""
    directory = tmp_path_factory.mktemp("samples")
    expressions = {f"sample_{number}": each for number, each in enumerate(FORBIDDEN + ALLOWED)}
    functions = [f"def {name}({SAMPLE_PARAMETERS}) -> object: return {each}\n" for name, each in expressions.items()]
    (directory / "rule_samples.py").write_text(f"{SAMPLE_IMPORTS}{''.join(functions)}ALL = {', '.join(expressions)}")
    found = reachable_from(directory, "rule_samples.ALL")
    return {expressions[each.name]: each for each in found if each.name in expressions}


@pytest.fixture(scope="module")
def types(reachable: list[Definition], samples: dict[str, Definition]) -> ExpressionTypes:
    return ExpressionTypes({each.module for each in (*reachable, *samples.values())})


def test_reachable_code_uses_only_what_is_allowed(reachable: list[Definition], types: ExpressionTypes) -> None:
    found = {
        (f"{definition.module.name}.{definition.name}", ast.unparse(node)): rule
        for definition in reachable
        for node, rule in Checker(definition, types).violations()
    }
    exempt = {(f"depalma.master.state.{name}", each) for name, expressions in EXEMPT.items() for each in expressions}

    violations = [f"{name}: `{code}` {rule}" for (name, code), rule in found.items() if (name, code) not in exempt]
    assert not violations, "\n".join(["see Determinism in depalma/master/state/DESIGN.md", *violations])
    assert not exempt - found.keys(), "these exemptions are no longer needed"


def test_the_rules_find_each_kind_of_violation(
    samples: dict[str, Definition], types: ExpressionTypes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.syspath_prepend(samples[FORBIDDEN[0]].module.path.parent)
    assert {code for code, sample in samples.items() if any(Checker(sample, types).violations())} == set(FORBIDDEN)


def test_all_code_that_runs_was_found_to_be_reachable(reachable: list[Definition]) -> None:
    stage = new_stage()
    log = list(map(encode, planted_history(stage, ["ü"], random.Random(SEED), length=1000)))
    called = set()

    gc.disable()  # The collector would run the finalizers of what other tests have left.
    sys.setprofile(lambda frame, *_: called.add((frame.f_globals.get("__name__", ""), frame.f_code.co_qualname)))
    try:
        for command in log:
            stage.machine.apply(command, 0)
    finally:
        sys.setprofile(None)
        gc.enable()

    functions = {(module, name.partition(".<locals>")[0]) for module, name in called if module.startswith("depalma.")}
    assert len(functions) > 300
    # A lambda at the top of a module does not know the name of the constant that holds it.
    missed = functions - {(each.module.name, name) for each in reachable for name in (each.name, "<lambda>")}
    assert not missed, sorted(missed)
