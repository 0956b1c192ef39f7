"""Records tell the variables that Depalma has set from those of the user."""

from __future__ import annotations

import random

from depalma.model.attempts.set_variables import RECORD, depalmas_variables, record_of, users_variables
from tests.support.seeds import SEED


def test_any_value_is_depalmas_until_the_program_changes_it():
    rng = random.Random(SEED)

    def some(names):
        pieces = [*"a =+*<%[:\n'ü", "\udcfc", "%20"]
        return {name: "".join(rng.choices(pieces, k=rng.randrange(4))) for name in rng.sample(names, 3)}

    for _ in range(500):
        submitted, ours, changed = (some("ABCDEF") for _ in range(3))
        record = {f"{RECORD}JOB": record_of(ours, submitted)}
        environ = submitted | ours | changed | record
        noticed = {name: value for name, value in changed.items() if ours.get(name) != value}
        assert users_variables(environ) == submitted | noticed
        assert depalmas_variables(environ) == ours | record


def test_names_and_entries_of_paths_may_be_patterns():
    record = {f"{RECORD}SCRIPT": "SLURM_* PATH+=*/.depalma/* PYTHONPATH+=/a%2A MANPATH+=/m"}
    environ = {
        "SLURM_PROCID": "1",
        "PATH": "/my bin:/s 1/.depalma/slurm:/bin",
        "PYTHONPATH": "/a*:/ab",
        "MANPATH": "/m",
    }
    assert users_variables(environ | record) == {"PATH": "/my bin:/bin", "PYTHONPATH": "/ab"}
    assert users_variables(environ) == environ
