"""Objects that save when they are freed write into their own call's checkpoint, and into no other."""

import subprocess
import sys

import pytest

from tests.system.calm import START_S, STEADY

#: A real script, since `pickle` has to find its classes in `__main__`.
SCRIPT = """
import contextlib, dbm.dumb, gc, gzip, os, pathlib, pickle, shelve, signal, sys, weakref
import depalma

NAMES = ["ckpt/state"]

class State(int):
    pass

class Seed(int):
    def again(self):
        return Seed(self)

class Trainer:
    def __init__(self, seed):
        self.state, self.callbacks = State(seed), [self.__del__]
    def __del__(self):
        with open(NAMES[0], "wb") as file:
            pickle.dump(self.state, file)

class Backup:
    # Its failure is silent, and comes after it has emptied the file.
    def __del__(self):
        with contextlib.suppress(Exception), open(NAMES[0], "wb") as file:
            pickle.dump(other["state"] if kept is self else None, file)

class Owner:
    def __init__(self, seed):
        self.part, self.seed = Trainer(-1), seed
    def __del__(self):
        self.part.state = self.seed

def epochs(seed):
    try:
        yield
    finally:
        pathlib.Path(NAMES[0]).write_bytes(pickle.dumps(State(seed)))

class Sweep:
    def train(self, seed):
        global kept, other
        {body}

class PreparedSweep(Sweep):
    def setup(self):
        pass
    def __call__(self, seed):
        self.train(seed)

def try_out(seed):
    trainer = Trainer(seed)
    trainer.state = seed
    gc.collect()  # Now only a full collection frees it.

def load(_):
    State  # This sends the class along.
    if os.path.exists("ckpt/shelf.dat"):
        return int(shelve.Shelf(dbm.dumb.open("ckpt/shelf"))["state"])
    data = pathlib.Path(NAMES[0]).read_bytes()
    return int(pickle.loads(gzip.decompress(data) if data.startswith(b"\\x1f") else data)) if data else None

def save_and_collect(seed):
    pathlib.Path(NAMES[0]).write_bytes(pickle.dumps(seed))
    gc.collect()

client = depalma.Client(sys.argv[1], token_file=sys.argv[2])
jobs = []
if {trial}:
    list(client.map(try_out, [7], **{options}).results())
for seed, function in enumerate([{first}, save_and_collect]):
    jobs.append(client.map(function, [{argument}], checkpoint="ckpt", **{options}))
    list(jobs[-1].results())
for job in jobs:
    print(*client.map(load, [0], checkpoint=f"ckpt=job:{{job.id}}").results(), *job.tasks()[0].warnings)
"""
BODIES = {
    "cycle": "Trainer(seed)",
    "handler": "signal.signal(signal.SIGTERM, lambda *_, trainer=Trainer(seed): None)",
    "generator": "kept = epochs(seed); next(kept)",
    "callable": "self.trainer = Trainer(seed)",
    "global": "kept = [Trainer(seed)]",
    "global that needs others": "kept = Backup(); other = {'state': seed, 'batches': (n for n in NAMES)}",
    "owner and part": "kept = Owner(seed); other = kept.part",
    "beside many objects": "kept = [(n for n in NAMES), *([n] for n in range(600)), [Trainer(seed)]]",
    "closure": "trainer = Trainer(seed); kept = lambda: trainer",
    "class": "Trainer.last = Trainer(seed)",
    "shelf": "kept = shelve.Shelf(dbm.dumb.open('ckpt/shelf'), writeback=True); kept['state'] = 10**30; "
    "kept['state'] = seed",
    "compressed": "kept = gzip.open(NAMES[0], 'wb'); pickle.dump(State(seed), kept)",
    "file in a cycle": "cycle = [open(NAMES[0], 'wb'), shelve.Shelf({})]; cycle.append(cycle); "
    "pickle.dump(State(seed), cycle[0])",
}


@pytest.fixture(scope="module")
def cluster(start_cluster):
    made = start_cluster(masters=1, agents=1, slots=1, settings=STEADY, start_s=START_S)
    yield made
    assert made.stop() == []


@pytest.fixture
def saved_by(cluster, tmp_path):
    """Runs a call with the given body, and then another. Returns the committed state and the warnings of each."""

    def saved_by(body, trial=False, first="Sweep().train", argument="seed", **options):
        path = tmp_path / "train.py"
        path.write_text(SCRIPT.format(body=body, trial=trial, first=first, argument=argument, options=options))
        argv = [sys.executable, path, cluster.masters[0], cluster.token_file]
        return subprocess.check_output(argv, text=True, cwd=tmp_path, timeout=100).splitlines()

    return saved_by


@pytest.mark.parametrize("isolate", [False, True])
@pytest.mark.parametrize("holder", BODIES)
def test_a_finalizer_saves_for_its_own_call(saved_by, holder, isolate):
    assert saved_by(BODIES[holder], isolate=isolate) == ["0", "1"]


def test_a_kept_worker_leaves_no_garbage_to_the_next_call(saved_by):
    assert saved_by(BODIES["cycle"], keep_state=True) == ["0", "1"]


def test_an_object_that_is_not_freed_in_time_writes_to_no_other_call(saved_by):
    assert saved_by("sys.last = Trainer(seed); sys.last.__del__()") == ["0", "1"]


@pytest.mark.parametrize(
    "holds", ["kept = Trainer(seed); sys.hook = load", "kept = Sweep(); weakref.finalize(kept, load, 0)"]
)
def test_a_global_that_cannot_be_freed_is_warned_of(saved_by, holds):
    first, second = saved_by(f"save_and_collect(seed); {holds}")
    assert "the global 'kept', whose finalizer has not run" in first
    assert second == "1"


@pytest.mark.parametrize("options", [{}, {"keep_state": True}])
def test_the_garbage_of_a_job_without_a_checkpoint_overwrites_none(saved_by, options):
    assert saved_by("save_and_collect(seed)", trial=True, **options) == ["0", "1"]


def test_an_isolated_call_flushes_its_other_files_too(saved_by, tmp_path):
    saved_by(f"Trainer(seed); kept = open('{tmp_path}/log', 'w'); kept.write('whole')", isolate=True)
    assert (tmp_path / "log").read_text() == "whole"


def test_a_worker_without_finalizers_is_used_again(client):
    first, second = client.map(eval, ["__import__('os').getpid()"] * 2, checkpoint="ckpt").results()
    assert first == second


def test_a_finalizer_that_fails_is_warned_of(saved_by):
    first, second = saved_by("Trainer(seed).state = sys.stdout")
    assert "a finalizer that has failed with TypeError" in first
    assert second == "1"


def test_a_librarys_finalizer_that_needs_a_class_of_the_script_is_warned_of(saved_by):
    """It fails at home too."""
    first, _ = saved_by("kept = shelve.open('ckpt/other', writeback=True); kept['a'] = State(seed); Trainer(seed)")
    assert "a finalizer that has failed with PicklingError" in first


def test_a_finalizer_finds_its_script_in_an_isolated_call_with_a_setup(saved_by):
    assert saved_by(BODIES["global"], isolate=True, first="PreparedSweep()") == ["0", "1"]


def test_a_finalizer_finds_its_script_if_the_argument_has_added_to_that(saved_by):
    assert saved_by(BODIES["global"], argument="seed or Seed()") == ["0", "1"]
