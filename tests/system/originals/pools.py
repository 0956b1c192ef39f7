"""Programs for pools of processes: `pools.py ours|theirs PROGRAM DIRECTORY` prints what one of them has seen.

Those whose names begin with `joblib_` use loky as their original, and the others `ProcessPoolExecutor`.
"""

import atexit
import contextlib
import decimal
import glob
import gzip
import logging
import multiprocessing
import os
import random
import sqlite3
import string
import sys
import threading
import time
from collections import defaultdict
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from multiprocessing.util import Finalize
from pathlib import Path
from typing import ClassVar

PROGRAMS = {}
count, model, shard = 0, None, None


def program(function):
    PROGRAMS[function.__name__] = function
    return function


def pool(workers=1, **options):
    if sys.argv[1] == "theirs":
        return ProcessPoolExecutor(workers, multiprocessing.get_context("spawn"), **options)
    from depalma import Executor

    return Executor(workers, **options)


def parallel(**options):
    import joblib

    import depalma  # noqa: F401 - It makes its backend known.

    return joblib.Parallel(2, backend="loky" if sys.argv[1] == "theirs" else "depalma", **options)


def calls(function, items):
    import joblib

    return map(joblib.delayed(function), items)


def outcome(function, *arguments):
    try:
        return function(*arguments)
    except BaseException as error:
        return type(error).__name__


def once(function, *arguments, **options):
    with pool(**options) as executor:
        return outcome(executor.submit(function, *arguments).result)


def in_turn(function, times=3, **options):
    with pool(**options) as executor:
        return [outcome(executor.submit(function, number).result) for number in range(times)]


def await_file(path):
    while not os.path.exists(path):
        time.sleep(0.01)


# ---------------------------------------------------------------- initializers


def load(given):
    global model
    model = given


def predict(number):
    global count
    count += 1
    return model * number, count


@program
def initializer_sets_globals(_here):
    return in_turn(predict, initializer=load, initargs=(5,))


def unpack():
    Path("rules/empty").mkdir(parents=True)
    for name in "abc":
        Path("rules", name).write_text(name)
    os.symlink("a", "rules/link")


def read_rules(_):
    return sorted((path.name, path.is_dir() or path.read_text()) for path in Path("rules").iterdir())


@program
def initializer_writes_files(_here):
    return in_turn(read_rules, initializer=unpack)


def make_database():
    with contextlib.closing(sqlite3.connect("cache.db")) as database:
        database.execute("create table seen (number)")


def insert(number):
    with contextlib.closing(sqlite3.connect("cache.db")) as database, database:
        database.execute("insert into seen values (?)", (number,))
        return database.execute("select count(*) from seen").fetchone()


@program
def calls_change_its_files(_here):
    return in_turn(insert, initializer=make_database)


def enter_own_directory():
    unpack()
    os.chdir("rules")


def read_a(_):
    return Path("a").read_text()


@program
def initializer_changes_directory(_here):
    return in_turn(read_a, initializer=enter_own_directory)


def fail_or_predict(number):
    seen = predict(number)
    if number == 1:
        raise KeyError(number)
    return seen


@program
def state_after_a_failed_call(_here):
    return in_turn(fail_or_predict, initializer=load, initargs=(5,))


@program
def initializer_raises(_here):
    return once(abs, 1, initializer=int, initargs=("x",))


@program
def initializer_exits(_here):
    with pool(initializer=sys.exit) as executor:
        return isinstance(executor.submit(abs, 1).exception(), RuntimeError)


@program
def initializer_dies(_here):
    return once(abs, 1, initializer=os._exit, initargs=(3,))


@program
def initializer_is_not_callable(_here):
    return outcome(partial(pool, initializer=3))


class Tally:
    rows: ClassVar = []
    counts: ClassVar = defaultdict(lambda: 0)


def begin_tally():
    Tally.counts["a"] = 5


def add_row(number):
    Tally.rows.append(number)
    return list(Tally.rows)


def add_negated_row(number):
    return add_row(-number)


@program
def calls_of_two_functions_change_a_class(_here):
    with pool(initializer=begin_tally) as executor:
        return [executor.submit(add, 1).result() for add in (add_row, add_row, add_negated_row, add_row)]


dice, pending, has_finalizer = random.Random(1), [], False


def throw(_, sides):
    return dice.randrange(sides)


@program
def a_partial_changes_a_global_in_place(_here):
    with pool(initializer=load, initargs=(1,)) as executor:
        return list(executor.map(partial(throw, sides=1000), range(4)))


def throw_default(source=dice):
    return source.randrange(1000)


def seed_and_throw(seed):
    dice.seed(seed)
    return throw_default()


@program
def a_default_is_the_global_that_calls_change(_here):
    with pool(initializer=load, initargs=(1,)) as executor:
        return list(executor.map(partial(seed_and_throw), range(4)))


class Stemmer:
    """Pickling strips the object itself, as some classes close their files then."""

    def __init__(self):
        self.ending = "s"

    def __getstate__(self):
        self.ending = ""
        return vars(self)

    def __setstate__(self, _state):
        self.__init__()


class Tools:
    stemmer = Stemmer()


stemmer = Stemmer()


def stem(word):
    return word.removesuffix(stemmer.ending), word.removesuffix(Tools.stemmer.ending)


@program
def pickling_changes_an_object(_here):
    return [once(stem, "cats", initializer=initializer) for initializer in (int, Tools)]


def write_pending(path):
    global pending
    with open(path, "a") as file:
        print(pending, file=file)
    pending = []


def add_pending(row, path):
    global has_finalizer
    if not has_finalizer:
        has_finalizer = True
        Finalize(None, write_pending, (path,), exitpriority=1)
    pending.append(row)
    if len(pending) == 4:
        write_pending(path)


@program
def two_functions_and_a_finalizer_share_a_buffer(here):
    path = Path(here, "rows")
    with pool(initializer=write_pending, initargs=(path,)) as executor:
        list(executor.map(add_pending, range(3), [path] * 3))
        executor.submit(write_pending, path).result()
        list(executor.map(partial(add_pending, path=path), range(3, 13)))
    return path.read_text()


def load_once(given):
    return globals().setdefault("loaded", given)


def unload():
    del globals()["loaded"]


@program
def a_call_deletes_a_global(_here):
    with pool(initializer=load, initargs=(1,)) as executor:
        return [executor.submit(*call).result() for call in [(load_once, "a"), (unload,), (load_once, "b")]]


UNSET = object()


class Limited:
    limit = UNSET

    def look(self):
        return self.limit is UNSET, Tally.counts["a"]


@program
def class_data_that_cannot_be_compared(_here):
    with pool(initializer=begin_tally) as executor:
        return [executor.submit(Limited().look).result() for _ in range(3)]


class Settings:
    names = []  # noqa: RUF012


def name_one():
    Settings.names.append("one")


def read_names(_):
    return Settings.names


def count_names(_):
    return len(Settings.names)


@program
def initializer_changes_a_class(_here):
    with pool(initializer=name_one) as executor:
        return [executor.submit(function, 0).result() for function in (read_names, count_names, read_names)]


temperature, CONFIG = 1, {"scale": 1}


class Sampler:
    options: ClassVar = {"module": os, "scale": 1}

    def predict(self, number):
        global count
        count += 1
        return number * temperature


def load_sampler():
    global model
    model = Sampler()
    CONFIG["scale"] = Sampler.options["scale"] = scale_by_attribute.scale = 5


def sample_at(chosen):
    global temperature, count
    temperature, count = chosen, 0
    return model.predict(10), count


@program
def an_object_of_the_initializer_reads_a_global_of_the_call(_here):
    with pool(initializer=load_sampler) as executor:
        return list(executor.map(sample_at, [2, 3]))


def call_kept_function(chosen):
    global model, count
    model, count = model or partial(lambda: count), chosen
    return model()


@program
def a_kept_function_reads_a_global_of_a_later_call(_here):
    with pool(initializer=int) as executor:
        return [executor.submit(partial(call_kept_function, chosen)).result() for chosen in (1, 2, 3)]


def set_on_main():
    sys.modules["__main__"].factor = 5
    vars(sys.modules["__main__"]).update(summand=1)


def read_from_main(number):
    return number * getattr(sys.modules["__main__"], "factor", 1) + getattr(sys.modules["__main__"], "summand", 0)


@program
def the_initializer_sets_an_attribute_of_main(_here):
    with pool(initializer=set_on_main) as executor:
        return list(executor.map(read_from_main, [1, 2, 3]))


def fill_row(row):
    shard[row] = 1


@program
def calls_fill_a_memmap(here):
    import numpy

    global shard
    shard = numpy.memmap(f"{here}/rows", shape=2, mode="w+")
    with ProcessPoolExecutor(1, multiprocessing.get_context("fork")) if sys.argv[1] == "theirs" else pool() as executor:
        filled = outcome(list, executor.map(fill_row, [0, 1]))
    return filled, shard.tolist()


def scale_by_default(number, config=CONFIG):
    return number * config["scale"]


def scale_by_attribute(number):
    return number * getattr(scale_by_attribute, "scale", 1)


def multiplier(factor):
    return lambda number: factor * number


multiply = multiplier(1)


def choose_factor(factor):
    global multiply
    multiply = multiplier(factor)


def use_factor(number):
    return multiply(number)


@program
def a_global_gets_another_closure_of_the_same_code(_here):
    by_initializer = once(use_factor, 2, initializer=choose_factor, initargs=(10,))
    with pool(initializer=int) as executor:
        executor.submit(choose_factor, 100).result()
        return by_initializer, executor.submit(use_factor, 2).result()


@program
def the_initializer_changes_a_default(_here):
    return once(scale_by_default, 2, initializer=load_sampler)


@program
def the_initializer_sets_an_attribute_of_the_function(_here):
    return once(scale_by_attribute, 2, initializer=load_sampler)


def scale_by_class(number):
    return number * Sampler.options["scale"]


def scale_negated(number):
    return scale_by_class(-number)


@program
def the_initializer_changes_class_data_with_a_module(_here):
    with pool(initializer=load_sampler) as executor:
        return [executor.submit(function, 2).result() for function in (scale_by_class, scale_negated)]


# ---------------------------------------------------------------- the end of a worker


def open_shard(here, closing):
    global shard
    shard = gzip.open(f"{here}/shard.{os.getpid()}", "wt")  # noqa: SIM115
    if closing == "atexit":
        atexit.register(shard.close)
    elif closing == "finalizer":
        Finalize(None, shard.close, exitpriority=1)


def open_plain_shard(here):
    global shard
    shard = open(f"{here}/shard.{os.getpid()}", "w")  # noqa: SIM115


def write(number):
    print(number, file=shard)


def write_shards(here, read, **options):
    with pool(2, **options) as executor:
        list(executor.map(write, range(6)))
    return sorted(line for path in Path(here).glob("shard.*") for line in read(path.read_bytes()).split())


@program
def atexit_closes_a_file(here):
    return write_shards(here, gzip.decompress, initializer=open_shard, initargs=(here, "atexit"))


@program
def finalizer_closes_a_file(here):
    return write_shards(here, gzip.decompress, initializer=open_shard, initargs=(here, "finalizer"))


@program
def file_is_left_open(here):
    return write_shards(here, bytes, initializer=open_plain_shard, initargs=(here,))


@program
def file_is_left_open_in_short_lives(here):
    return write_shards(here, bytes, initializer=open_plain_shard, initargs=(here,), max_tasks_per_child=1)


def save_count_at_exit(here):
    atexit.register(lambda: Path(here, "count").write_text(str(count)))
    load(1)


@program
def atexit_sees_what_calls_have_assigned(here):
    in_turn(predict, initializer=save_count_at_exit, initargs=(here,))
    return Path(here, "count").read_text()


def touch_at_exit(path):
    atexit.register(Path(path).touch)


@program
def atexit_in_short_lives(here):
    once(abs, 1, initializer=touch_at_exit, initargs=(f"{here}/mark",), max_tasks_per_child=1)
    return Path(here, "mark").exists()


@program
def atexit_of_a_call(here):
    once(touch_at_exit, f"{here}/mark")
    return Path(here, "mark").exists()


def start_writer(here):
    def write_in_the_end():
        threading.main_thread().join()
        Path(here, "mark").touch()

    threading.Thread(target=write_in_the_end).start()


@program
def thread_is_awaited(here):
    once(abs, 1, initializer=start_writer, initargs=(here,))
    return Path(here, "mark").exists()


@program
def thread_of_a_call(here):
    once(start_writer, here)
    return Path(here, "mark").exists()


def name_of_process():
    return multiprocessing.current_process().name


def touch_own_file(here):
    Path(here, name_of_process()).touch()


@program
def initializers_name_files_after_their_process(here):
    for options in ({}, {}, {"max_tasks_per_child": 1}, {"max_tasks_per_child": 1}):
        once(abs, 1, initializer=touch_own_file, initargs=(here,), **options)
    return len(os.listdir(here)) >= 4


def looks_like_main():
    return name_of_process() == "MainProcess", multiprocessing.parent_process() is None


@program
def call_asks_for_its_parent(_here):
    return once(looks_like_main)


@program
def shutdown_without_waiting(here):
    executor = pool(initializer=touch_at_exit, initargs=(f"{here}/mark",))
    future = executor.submit(abs, -1)
    executor.shutdown(wait=False)
    await_file(f"{here}/mark")
    return future.result(), outcome(executor.submit, abs, 1)


def mark(here):
    Path(here, "mark").touch()


def submit_mark(here):
    with pool() as executor:
        executor.submit(mark, here).result()


@program
def caller_is_a_spawned_child(here):
    child = multiprocessing.get_context("spawn").Process(target=submit_mark, args=(here,))
    child.start()
    child.join()
    return child.exitcode


def hold(here):
    Path(here, "started").touch()
    await_file(f"{here}/go")


@program
def cancel_a_running_call(here):
    with pool() as executor:
        future = executor.submit(hold, here)
        await_file(f"{here}/started")
        was_cancelled = future.cancel()
        Path(here, "go").touch()
    return was_cancelled


@program
def queued_calls_look_running(here):
    with pool() as executor:
        futures = [executor.submit(hold, here) for _ in range(9)]
        getattr(executor, "flush", tuple)()
        await_file(f"{here}/started")
        is_running = futures[-1].running()
        Path(here, "go").touch()
    return is_running


@program
def worker_dies(_here):
    with pool() as executor:
        return outcome(executor.submit(os._exit, 1).result), outcome(lambda: executor.submit(abs, -1).result())


def pid(_):
    return os.getpid()


@program
def two_tasks_a_child(_here):
    return len(set(in_turn(pid, 4, max_tasks_per_child=2)))


# ---------------------------------------------------------------- calls


@program
def map_keeps_the_order(_here):
    with pool(2) as executor:
        return list(executor.map(pow, range(9), range(7), chunksize=3))


@program
def map_stops_at_an_error(_here):
    with pool(2) as executor:
        values = executor.map(int, ["1", "x", "3"])
        return [outcome(next, values) for _ in range(3)]


@program
def call_exits(_here):
    return once(sys.exit, 3)


@program
def cause_of_an_error(_here):
    with pool() as executor:
        return type(executor.submit(int, "x").exception().__cause__).__name__


@program
def argument_cannot_be_pickled(_here):
    with pool() as executor:
        return outcome(lambda: type(executor.submit(abs, threading.Lock()).exception()).__name__ + " of the future")


@program
def lambda_is_called(_here):
    return once(lambda: 1)


@program
def global_of_the_caller(_here):
    load(7)
    return once(predict, 1)


def next_count(_):
    global count
    count += 1
    return count


@program
def state_without_an_initializer(_here):
    return in_turn(next_count)


string.set_by_the_script = True


def has_patch():
    return hasattr(string, "set_by_the_script")


@program
def module_is_patched_by_the_script(_here):
    return once(has_patch)


@program
def working_directory(_here):
    return once(os.getcwd) == os.getcwd()


def only_ours(**options):
    return options if sys.argv[1] == "ours" else {}


@program
def glob_in_a_scratch_directory(_here):
    Path("rows.csv").touch()
    return once(glob.glob, "*.csv", **only_ours(in_scratch=True))


def module_with_data(here):
    Path("rows.csv").write_text("1 2 3")
    Path("dataset.py").write_text(
        "from pathlib import Path\n"
        "def look(): return __file__, [file.read_text() for file in Path(__file__).parent.glob('*.csv')]"
    )
    sys.path.insert(0, here)
    return __import__("dataset")


@program
def module_finds_its_data(here):
    dataset = module_with_data(here)
    return once(dataset.look) == dataset.look()


@program
def module_of_a_project(here):
    dataset = module_with_data(here)
    file, rows = once(dataset.look, **only_ours(project=".", python=sys.executable))
    assert rows == ["1 2 3"]
    return file == dataset.__file__


def look_with_loky(function):
    from joblib.externals.loky import ProcessPoolExecutor as Loky

    with Loky(1) as executor:
        return executor.submit(function).result()


@program
def joblib_child_of_a_call_finds_the_data_of_a_module(here):
    dataset = module_with_data(here)
    return parallel()(calls(look_with_loky, [dataset.look])) == [dataset.look()]


def log_to_a_file():
    logging.basicConfig(filename="run.log")
    logging.warning("done")


@program
def output_stays_open(_here):
    return once(log_to_a_file, **only_ours(outputs=["*.log"]))


@program
def variable_of_the_caller(_here):
    os.environ["COLOUR"] = "red"
    return once(os.getenv, "COLOUR")


def restart_with_hash_seed(seed):
    if os.environ.get("PYTHONHASHSEED") != seed:
        os.execvp("env", ["env", f"PYTHONHASHSEED={seed}" if seed else "-uPYTHONHASHSEED", *sys.orig_argv])


@program
def hashes_of_a_caller_with_a_seed(_here):
    restart_with_hash_seed("7")
    return once(hash, "cat"), parallel()(calls(hash, ["cat"]))


def forked_worker_has_our_hashes():
    with ProcessPoolExecutor(1, multiprocessing.get_context("fork")) if sys.argv[1] == "theirs" else pool() as executor:
        return executor.submit(hash, "cat").result() == hash("cat")


@program
def hashes_of_a_caller_that_assigns_another_seed(_here):
    restart_with_hash_seed("7")
    os.environ["PYTHONHASHSEED"] = "42"
    return forked_worker_has_our_hashes()


@program
def hashes_of_a_caller_without_a_seed(_here):
    restart_with_hash_seed(None)
    return forked_worker_has_our_hashes()


def hash_and_seed():
    return hash("cat"), os.getenv("PYTHONHASHSEED")


@program
def workers_agree_on_hashes(_here):
    from depalma import LocalCluster

    restart_with_hash_seed(None)
    with contextlib.ExitStack() as stack:
        if sys.argv[1] == "theirs":
            make = partial(ProcessPoolExecutor, 1, multiprocessing.get_context("forkserver"))
        else:  # The shared cluster has inherited the seed of the tests.
            make = stack.enter_context(stack.enter_context(LocalCluster(1, 1)).client()).executor
        seen = {stack.enter_context(make(initializer=int)).submit(hash_and_seed).result() for _ in range(2)}
    return [seed for _, seed in seen]


decimal.getcontext().prec = 5


def third():
    return decimal.Decimal(1) / 3


@program
def context_is_set_by_the_script(_here):
    return once(third)


@program
def call_prints(_here):
    return once(print, "hello")


async def answer():
    return 42


@program
def coroutine_function(_here):
    return once(answer)


class Loaded:
    weight = None

    def setup(self):
        self.weight = 8

    def read(self):
        return self.weight


@program
def object_with_setup(_here):
    return once(Loaded().read)


# ---------------------------------------------------------------- joblib


def set_variable(value):
    os.environ["PRECISION"] = value


@program
def joblib_initializer(_here):
    return parallel(initializer=set_variable, initargs=("double",))(calls(os.getenv, ["PRECISION"] * 3))


@program
def joblib_initializer_in_a_block(_here):
    with parallel(initializer=set_variable, initargs=("double",)) as run:
        return [run(calls(os.getenv, ["PRECISION"] * 3)) for _ in range(2)]


@program
def joblib_initializer_sets_a_module(_here):
    return parallel(initializer=sys.setrecursionlimit, initargs=(4321,))(calls(recursion_limit, range(3)))


def recursion_limit(_):
    return sys.getrecursionlimit()


PRECISION = "single"


def set_precision(value):
    global PRECISION
    PRECISION = value


def precision(_):
    return PRECISION


@program
def joblib_initializer_assigns_a_global(_here):
    return parallel(initializer=set_precision, initargs=("double",))(calls(precision, range(3)))


class Sweep:
    rate = 0


def read_settings():
    Sweep.added = CONFIG["scale"], Sweep.rate
    Sweep.rate = "of the initializer"


def settings(large):
    global count
    count, Sweep.rate = float(count), float(Sweep.rate)
    return count, CONFIG["scale"], Sweep.rate, Sweep.added, len(large)


@program
def joblib_globals_change_between_the_calls_of_a_block(_here):
    global count
    found = []
    with parallel(initializer=read_settings) as run:
        run(calls(abs, [0]))
        for count in range(3):
            CONFIG["scale"] = Sweep.rate = count
            found += run(calls(settings, [b"", bytes(3_000_000)]))
    return found


@program
def joblib_initializer_of_the_configuration(_here):
    import joblib

    import depalma  # noqa: F401 - It makes its backend known.

    backend = "loky" if sys.argv[1] == "theirs" else "depalma"
    with joblib.parallel_config(backend, initializer=set_variable, initargs=("double",)):
        return joblib.Parallel(2)(calls(os.getenv, ["PRECISION"] * 3))


def seed_with_one():
    random.seed(1)


def draw_number(_):
    return random.random()


@program
def joblib_initializer_of_several_parallels(_here):
    rounds = [parallel(initializer=seed_with_one)(calls(draw_number, [0])) for _ in range(3)]
    return rounds[0] == rounds[1] == rounds[2]


@program
def joblib_initializer_sets_an_attribute_of_main(_here):
    return parallel(initializer=set_on_main)(calls(read_from_main, [1, 2, 3]))


@program
def joblib_unknown_argument(_here):
    return outcome(lambda: parallel(colour="red")(calls(abs, [1])))


@program
def joblib_goes_on_after_an_error(_here):
    run = parallel()
    return outcome(run, calls(int, ["1", "x"])), run(calls(int, ["1", "2"]))


@program
def joblib_generator(_here):
    return list(parallel(return_as="generator", batch_size=2, max_nbytes=None)(calls(abs, range(-5, 0))))


if __name__ == "__main__":
    print(PROGRAMS[sys.argv[2]](sys.argv[3]))
