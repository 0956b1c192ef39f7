"""What the calls of an executor keep from each other, and what its nested calls leave behind."""

from __future__ import annotations

import logging
import os
import random
import sqlite3
import string
import subprocess
import sys
import time
from concurrent.futures.process import BrokenProcessPool
from pathlib import Path
from types import MappingProxyType
from typing import Any

import numpy as np
import pytest

from depalma import Client, DepalmaError, JobFailed, LocalCluster
from tests.support.seeds import SEED
from tests.system.one_master import small_cluster  # noqa: F401

SCRIPT = """
import atexit
import os
import string
import sys
model, calls, log = None, 0, []

def set_up(given, folder):
    global model
    model = given
    log.append("set up")
    os.chdir(folder)
    count()

def count():
    global calls
    calls += 1

def use(_):
    count()
    return os.getpid(), calls, model, log, os.getcwd()
"""


def script(source: str) -> dict[str, Any]:
    namespace: dict[str, Any] = {"__name__": "__main__"}
    exec(source, namespace)
    return namespace


def test_an_initializer_runs_once_in_each_worker_of_its_executor(client: Client) -> None:
    main = script(SCRIPT)
    for model in ("one", "another"):
        with client.executor(initializer=main["set_up"], initargs=(client.put(model), "/")) as executor:
            found = list(executor.map(main["use"], range(6)))
            found.append(executor.with_options(name="other").submit(lambda use: use(0), main["use"]).result(60))
        assert [each[2:] for each in found] == [(model, ["set up"], "/")] * 7
        assert len({each[:2] for each in found}) == 7
        assert min(each[1] for each in found) == 2
    assert client.submit(main["use"], 0).result(60)[1:4] == (1, None, [])


@pytest.mark.parametrize("base", ["object", "WithHook"])
def test_an_initializers_change_of_a_class_from_a_registry_is_kept(client, base):
    main = script(f"""
import string
class WithHook:
    def __getstate__(self): return vars(self)
class Words({base}): count = 0
class Plugin(string.Formatter):
    words = Words()
    def __call__(self, _): return self.words.count
def load_all(*_):
    for plugin in string.Formatter.__subclasses__(): plugin.words.count = 2
""")
    with client.executor(max_workers=1, initializer=main["load_all"], initargs=(main["Plugin"],)) as executor:
        assert list(executor.map(main["Plugin"](), range(3))) == [2, 2, 2]


def test_setting_up_logging_does_not_freeze_class_data_that_holds_a_logger(client):
    main = script("class Sweep: model = None\ndef rate(): return Sweep.model[0]")
    with client.executor(max_workers=1, initializer=logging.basicConfig) as executor:
        for rate in range(3):
            main["Sweep"].model = rate, logging.getLogger("model")
            assert executor.submit(main["rate"]).result(60) == rate


def test_calls_fail_with_what_their_initializer_raises(client: Client) -> None:
    with client.executor(initializer=int, initargs=("x",)) as executor:
        for _ in range(3):
            with pytest.raises(BrokenProcessPool, match="ValueError: invalid literal") as raised:
                executor.submit(abs, 1).result(60)
            assert isinstance(raised.value.__cause__, ValueError)


def test_a_dead_worker_is_caught_as_for_a_local_pool_and_as_a_failed_job(client: Client) -> None:
    with client.executor() as executor:
        error = executor.submit(os._exit, 7).exception(60)
    assert isinstance(error, BrokenProcessPool)
    assert isinstance(error, JobFailed)
    assert "exit code 7" in str(error)


def test_max_tasks_per_child_is_kept(client: Client) -> None:
    with client.executor(max_tasks_per_child=1) as executor:
        assert len(set(executor.map(lambda _: os.getpid(), range(5)))) == 5


def test_a_large_closure_that_is_only_read_stays_loaded(client: Client) -> None:
    class Stamp:
        def __reduce__(self) -> Any:
            return time.monotonic_ns, ()

    large, loaded_at = np.zeros(300_000), Stamp()
    found = set(client.map(lambda _: (os.getpid(), loaded_at, large.sum()), range(8)).results())
    assert len(found) == len({pid for pid, _, _ in found})


def test_an_executor_sees_a_cell_that_was_run_again(client: Client) -> None:
    main = script("def inner(): return 1\nclass C:\n def m(self): return [inner() for _ in 'a']\nf = lambda: C().m()")
    with client.executor() as executor:
        assert executor.submit(main["f"]).result(60) == [1]
        exec("def inner(): return 2", main)
        assert executor.submit(main["f"]).result(60) == [2]


def test_a_cancelled_task_takes_the_calls_of_its_executor_along(client: Client, wait_until: Any) -> None:
    def parent() -> None:
        with Client() as own, own.executor(name="calls", grace_s=0.1) as executor:
            own.command(["true"], name="successor", hold=True)
            executor.submit(time.sleep, 600).result()

    future = client.submit(parent)
    wait_until(lambda: [job for job in client.jobs(name="calls") if job.state == "running"])
    future.cancel()
    assert client.job(client.jobs(name="calls")[0].id).wait(30).state == "cancelled"
    (successor,) = client.jobs(name="successor")
    assert successor.state != "cancelled"
    client.cancel(successor.id)


@pytest.mark.parametrize("how", ["executor", "wait"])
def test_a_task_that_waits_for_what_it_holds_is_told(client: Client, how: str) -> None:
    def parent() -> None:
        with Client() as own, own.executor(resources={"licence": 1}) as executor:
            if how == "wait":
                own.command(["true"], resources={"licence": 1}).wait()
            executor.submit(abs, 1).result()

    client.set_host(client.hosts()[0].name, resources={"licence": 1})
    executor = client.executor(resources={"licence": 1})
    try:
        with pytest.raises(DepalmaError, match=r"deadlock: .*1 licence.* task \d+\.0"):
            executor.submit(parent).result(30)
    finally:
        executor.shutdown(cancel_futures=True)


def test_the_next_try_finds_nothing_of_a_setup_that_has_failed(client: Client, tmp_path: Path) -> None:
    class Ensemble:
        def __init__(self) -> None:
            self.weights: list[int] = []

        def setup(self) -> None:
            self.weights.append(1)
            string.loaded = [*getattr(string, "loaded", []), 10]
            if not (tmp_path / "failed").exists():
                (tmp_path / "failed").touch()
                raise OSError("the file server did not answer")

        def __call__(self, item: int) -> int:
            return sum(self.weights + string.loaded) * item

    job = client.map(Ensemble(), [1, 2, 3], retries=1, max_running=1, on_host=client.hosts()[0].name)
    assert list(job.results()) == [11, 22, 33]


@pytest.mark.parametrize("isolate", [False, True])
@pytest.mark.parametrize(("initializer", "argument"), [(sys.exit, 0), (os._exit, 3), (int, "x")])
def test_an_error_names_the_initializer(client: Client, initializer: Any, argument: Any, isolate: bool) -> None:
    with client.executor(initializer=initializer, initargs=(argument,), isolate=isolate) as executor:
        error = executor.submit(abs, 1).exception(60)
    assert isinstance(error, Exception)
    assert "the initializer" in " ".join([str(error), *getattr(error, "__notes__", ())])


def test_a_time_limit_names_the_initializer_that_hangs(client: Client, tmp_path: Path, wait_until: Any) -> None:
    def connect() -> None:
        (tmp_path / "connecting").touch()
        time.sleep(600)

    with client.executor(initializer=connect, timeout_s=500) as executor:
        future = executor.submit(abs, 1)
        wait_until((tmp_path / "connecting").exists)
        client.set_jobs(executor.job_id, timeout_s=0.1)
        assert "while the initializer was running" in str(future.exception(60))


@pytest.mark.parametrize("has_project", [False, True])
def test_calls_keep_the_files_of_setup_and_get_their_own(client: Client, tmp_path: Path, has_project: bool) -> None:
    class Tool:
        def setup(self) -> None:
            Path("out").mkdir()
            Path("rules").write_text("rules")
            Path("out/last").write_text("none")

        def __call__(self, item: int) -> list[str]:
            found = [Path("rules").read_text(), *os.listdir("out")]
            Path("out/last").write_text(str(item))
            Path(f"out/{item}").write_text(Path("given").read_text())
            return found

    (tmp_path / "project").mkdir()
    (tmp_path / "project/given").write_text("given")
    files = {"project": tmp_path / "project"} if has_project else {"inputs": [tmp_path / "project/given"]}
    host = client.hosts()[0].name
    job = client.map(Tool(), range(3), outputs=["out"], max_running=1, on_host=host, python=sys.executable, **files)
    assert list(job.results()) == [["rules", "last"], ["rules"], ["rules"]]
    for item in range(3):
        written = {path.name: path.read_text() for path in job.outputs(tmp_path / str(item), item).glob("out/*")}
        assert written == {"last": str(item), str(item): "given"}


def test_outputs_take_only_the_files_of_setup_that_they_match(client: Client) -> None:
    class Model:
        def setup(self) -> None:
            Path("cache").mkdir()
            Path("cache/config.json").write_text("7")

        def __call__(self, item: int) -> str:
            Path("result.json").write_text(str(item))
            return Path("cache/config.json").read_text()

    job = client.map(Model(), range(3), outputs=["*.json"], max_running=1, on_host=client.hosts()[0].name)
    assert list(job.results()) == ["7"] * 3
    assert [task.warnings for task in job.tasks()] == [()] * 3


def test_an_output_that_setup_keeps_open_fails_its_calls(client: Client) -> None:
    class Writer:
        def setup(self) -> None:
            Path("rules.txt").write_text("rules")
            self.rules, self.log = open("rules.txt"), open("log.txt", "w")  # noqa: SIM115

        def __call__(self, item: int) -> None:
            print(item, file=self.log, flush=True)

    job = client.map(Writer(), range(2), outputs=["*.txt"], max_running=1, on_host=client.hosts()[0].name).wait(60)
    assert ["the output 'log.txt' may be cut" in task.error for task in job.tasks()] == [True, True]


def test_each_call_that_leaves_an_output_open_fails_unless_it_is_isolated(client: Client, tmp_path: Path) -> None:
    def work(item: int) -> None:
        logging.basicConfig(filename="run.log", level=logging.INFO, format="%(message)s")
        logging.info("item %s", item)
        assert item, "The next call must not get this worker either."

    options = {"outputs": ["*.log"], "max_running": 1, "on_host": client.hosts()[0].name}
    first, *others = client.map(work, range(3), **options).wait(60).tasks()
    assert "AssertionError" in first.error
    assert [(task.error_code, "'run.log' may be cut" in task.error) for task in others] == [("bad_outputs", True)] * 2

    job = client.map(work, [1, 2], isolate=True, **options).wait(60)
    assert [job.outputs(tmp_path / str(n), n).joinpath("run.log").read_text() for n in (0, 1)] == [
        "item 1\n",
        "item 2\n",
    ]


def test_an_output_is_open_if_a_child_can_write_to_it_but_not_if_it_is_read(client: Client, tmp_path: Path) -> None:
    def keep_others(_: int) -> None:
        Path("rows.txt").write_text("whole")
        string.kept = open("other.log", "w"), open("rows.txt")  # noqa: SIM115

    def start(_: int) -> None:
        with open("rows.txt", "w") as file:
            string.child = subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=file)

    job = client.map(keep_others, [0], outputs=["rows.txt"]).wait(60)
    assert (job.outputs(tmp_path) / "rows.txt").read_text() == "whole"
    assert client.map(start, [0], outputs=["rows.txt"]).wait(60).tasks()[0].error_code == "bad_outputs"


def test_the_workers_of_a_map_exit_in_order(cluster: LocalCluster, tmp_path: Path) -> None:
    class Writer:
        def setup(self) -> None:
            self.file = open(tmp_path / f"shard.{os.getpid()}", "w")  # noqa: SIM115

        def __call__(self, item: int) -> None:
            print(item, file=self.file)

    with cluster.client() as client:
        client.map(Writer(), range(20)).wait(60)
    assert sum(len(path.read_text().split()) for path in tmp_path.glob("shard.*")) == 20


def test_the_programs_of_a_worker_may_finish_after_its_exit(client: Client, tmp_path: Path, caplog) -> None:
    def open_pipe() -> None:
        slow_filter = f"sort >{tmp_path}/rows; sleep 0.5; (sleep 0.5; mv {tmp_path}/rows {tmp_path}/done) &"
        string.pipe = subprocess.Popen(slow_filter, shell=True, stdin=subprocess.PIPE, bufsize=0)

    with client.executor(max_workers=1, initializer=open_pipe, grace_s=60) as executor:
        executor.submit(lambda: string.pipe.stdin.write(b"2\n1\n")).result(60)
    assert (tmp_path / "done").read_text() == "1\n2\n"
    assert "workers of job" not in caplog.text


def test_a_call_may_leave_the_output_directory_of_setup_empty(client: Client) -> None:
    class Filter:
        def setup(self) -> None:
            os.mkdir("out")
            self.database = sqlite3.connect("cache.db")
            self.database.execute("pragma journal_mode=wal")

        def __call__(self, item: int) -> int:
            self.database.execute(f"create table t{item} (a)")
            os.mkdir("read only", 0o500)
            return len(os.listdir("out"))

    job = client.map(Filter(), range(3), outputs=["out"], max_running=1, on_host=client.hosts()[0].name)
    assert list(job.results()) == [0, 0, 0]


def test_class_data_that_the_initializer_has_not_changed_follows_the_script(client: Client) -> None:
    main = script("class Settings:\n rates = {}\ndef read(): return Settings.rates")
    with client.executor(initializer=int, max_workers=1, on_host=client.hosts()[0].name) as executor:
        for rate in range(3):
            main["Settings"].rates = {"lr": rate}
            assert executor.submit(main["read"]).result(60) == {"lr": rate}


def test_class_data_that_cannot_be_pickled_is_the_workers_only_if_the_initializer_has_changed_it(
    client: Client,
) -> None:
    main = script(
        "import threading\nclass Settings:\n local = threading.local()\n rates = None\n"
        "def load(): Settings.local.device = 'gpu'\ndef read(): return Settings.local.device, Settings.rates['lr']"
    )
    main["Settings"].rates = MappingProxyType({"lr": 0})
    with client.executor(initializer=main["load"], max_workers=1, on_host=client.hosts()[0].name) as executor:
        for rate in range(3):
            main["Settings"].rates = MappingProxyType({"lr": rate})
            assert executor.submit(main["read"]).result(60) == ("gpu", rate)


HOLDERS = """
import collections, contextvars, enum, functools, types, typing
@functools.cache
def square(x): return x * x
class Model:
    __slots__ = ("weights",)
    def __init__(self): self.weights = None
    def __reduce__(self): return Model, ()
class Steps(list): pass
class Cache(collections.OrderedDict):
    def __reduce__(self): return Cache, ()
class Size(enum.Enum):
    SMALL = 1
    def __init__(self, value): self.weights = None
class Vocabulary:
    def __init__(self): self.ids, self.find = {}, functools.lru_cache(10)(self.look_up)
    def look_up(self, word): return self.ids[word]
"""


@pytest.mark.parametrize(
    ("value", "change", "read"),
    [
        ("{'square': square}", "['device'] = 7", "['device']"),
        ("[typing.NewType('Id', int)]", ".append(7)", "[-1]"),
        ("Vocabulary()", ".ids['a'] = 7", ".ids['a']"),
        ("collections.deque()", ".append(7)", "[0]"),
        ("Steps([{}])", "[0]['a'] = 7", "[0]['a']"),
        ("Cache()", "['a'] = 7", "['a']"),
        ("Size.SMALL", ".weights = 7", ".weights"),
        ("contextvars.ContextVar('limit', default=1)", ".set(None)", ".get() or 7"),
        ("Model()", ".weights = 7", ".weights"),
        ("contextvars.ContextVar('device', default=0)", ".set(7)", ".get()"),
        ("types.MappingProxyType({'models': [0]})", "['models'].append(7)", "['models'][-1]"),
    ],
)
def test_a_change_of_class_data_stays_even_if_no_pickle_shows_it(client: Client, value, change, read) -> None:
    lines = [f"class App: data = {value}", f"def load(): App.data{change}", f"def read(): return App.data{read}"]
    main = script("\n".join([HOLDERS, *lines, "def other(): return read()", "def third(): return read()"]))
    with client.executor(initializer=main["load"], max_workers=1, on_host=client.hosts()[0].name) as executor:
        assert [executor.submit(main[name]).result(60) for name in ("read", "other", "third", "read")] == [7] * 4


def test_the_values_of_an_enum_need_not_equal_their_copies(client: Client) -> None:
    main = script(
        "import enum\nclass Size(enum.Enum):\n SMALL = lambda: 1, 'a'\n LARGE = {'device': 'cpu'}\n"
        "def load(): Size.LARGE.value['device'] = 'gpu'\ndef read(size): return size, Size.LARGE.value['device']"
    )
    with client.executor(initializer=main["load"], max_workers=1) as executor:
        assert list(executor.map(main["read"], main["Size"])) == [(size, "gpu") for size in main["Size"]]


@pytest.mark.parametrize(
    "naming",
    [
        "made._name_ = 'UNKNOWN'",
        "pass",
        "made._name_ = f'N{value}'; cls._member_map_[made._name_] = made",
        "made._name_ = 'OTHER'; cls._member_map_[made._name_] = made",
    ],
)
def test_a_member_that_an_enum_makes_for_an_unknown_value_keeps_that_value(client: Client, naming: str) -> None:
    main = script(
        "import enum\nclass Status(enum.IntEnum):\n UNKNOWN = 0\n @classmethod\n def _missing_(cls, value):\n"
        f"  made = int.__new__(cls, value); made._value_ = value; {naming}; return made\n"
        "def load(): Status(0)\ndef following(status): return Status(status + 1)"
    )
    with client.executor(initializer=main["load"], max_workers=1) as executor:
        assert [int(executor.submit(main["following"], main["Status"](code)).result(60)) for code in (0, 7)] == [1, 8]


def test_a_worker_keeps_no_values_of_an_enum_from_earlier_calls(client: Client) -> None:
    main = script(
        "import enum, gc\nclass Model: pass\nclass Size(enum.Enum):\n SMALL = Model()\n"
        "def count(size):\n gc.collect()\n return sum(type(one) is Model for one in gc.get_objects())"
    )
    with client.executor(initializer=int, max_workers=1, on_host=client.hosts()[0].name) as executor:
        counts = [executor.submit(main["count"], main["Size"].SMALL).result(60) for _ in range(8)]
    assert 0 < counts[-1] <= max(counts[:3]), counts


def test_a_worker_keeps_an_undeclared_member_that_has_the_name_of_a_declared_one(client: Client) -> None:
    main = script(
        "import enum\nclass Code(enum.Enum):\n OTHER = 0\n @classmethod\n def _missing_(cls, value):\n"
        "  made = object.__new__(cls)\n  made._name_, made._value_ = 'OTHER', value\n"
        "  return cls._value2member_map_.setdefault(value, made)\n"
        "def begin():\n global seen\n seen = {Code.OTHER}\ndef count(code):\n seen.add(Code(7))\n return len(seen)"
    )
    with client.executor(initializer=main["begin"], max_workers=1, on_host=client.hosts()[0].name) as executor:
        assert [executor.submit(main["count"], main["Code"].OTHER).result(60) for _ in range(3)] == [2, 2, 2]


def test_an_inherited_missing_finds_the_helpers_of_its_enum(client: Client) -> None:
    main = script(
        "import enum\nclass Open(enum.Enum):\n @classmethod\n def _missing_(cls, value):\n"
        "  made = object.__new__(cls)\n  made._name_, made._value_ = cls.name_of(value), value\n"
        "  return cls._value2member_map_.setdefault(value, made)\n"
        "class Code(Open):\n OK = 0\n @classmethod\n def name_of(cls, value): return f'HTTP_{value}'\n"
        " @classmethod\n def transient(cls): return TRANSIENT\n"
        "TRANSIENT = {Code(7)}\ndef name(): return Code(7).name"
    )
    with client.executor() as executor:
        assert executor.submit(main["name"]).result(60) == "HTTP_7"


@pytest.mark.parametrize("method", ["default", "_missing_"])
def test_the_subclasses_of_an_enum_keep_their_order(client: Client, method: str) -> None:
    main = script(
        f"import enum\nclass Label(enum.Enum):\n @classmethod\n def {method}(cls, value): return Plant.TREE\n"
        "class Animal(Label): CAT = 1\nclass Plant(Label): TREE = 1\n"
        "def kinds(): return [kind.__name__ for kind in Label.__subclasses__()]"
    )
    with client.executor() as executor:
        assert executor.submit(main["kinds"]).result(60) == ["Animal", "Plant"]


def test_subclasses_keep_their_order_whatever_they_refer_to(client: Client) -> None:
    choices = random.Random(SEED)
    names = [f"C{number}" for number in range(10)]
    with client.executor() as executor:
        for _ in range(30):
            lines = ["class C0: pass"]
            for number, name in enumerate(names[1:], 1):
                bases = sorted(set(choices.choices(names[:number], k=choices.randrange(3))), reverse=True)
                line = f"class {name}({', '.join(bases)}):\n def other(self): return {choices.choice(names)}"
                try:
                    script("\n".join([*lines, line]))
                except TypeError:  # These bases have no order of resolution.
                    line = f"class {name}: pass"
                lines.append(line)
            shuffled = ", ".join(choices.sample(names, len(names)))
            lines.append(f"def tree(): return [[sub.__name__ for sub in cls.__subclasses__()] for cls in [{shuffled}]]")
            tree = script("\n".join(lines))["tree"]
            assert executor.submit(tree).result(60) == tree(), lines


def test_a_worker_that_has_kept_a_younger_subclass_warns_of_the_order(client: Client) -> None:
    main = script(
        "import warnings\nclass Step: pass\nclass Add(Step): pass\nclass Double(Step): pass\n"
        "def set_up(): warnings.simplefilter('error')\ndef one(): Double()\ndef every(): Step.__subclasses__()"
    )
    with client.executor(max_workers=1, initializer=main["set_up"]) as executor:
        executor.submit(main["one"]).result(60)
        with pytest.raises(RuntimeWarning, match="another order"):
            executor.submit(main["every"]).result(60)


def test_hundreds_of_subclasses_may_name_the_last(client: Client) -> None:
    classes = "".join(f"class C{number}(Base):\n def other(self): return C499\n" for number in range(500))
    main = script(f"class Base: pass\n{classes}def names(): return [cls.__name__ for cls in Base.__subclasses__()]")
    with client.executor() as executor:
        assert executor.submit(main["names"]).result(60) == main["names"]()


def test_a_member_arrives_whatever_its_enum_does_to_lookups(client: Client) -> None:
    main = script(
        "import enum\nclass Lenient(enum.EnumType):\n def __getitem__(cls, name): return cls.OTHER\n"
        "class Pet(enum.Enum, metaclass=Lenient):\n OTHER = 0, 'other'\n DOG = 1, 'dog'\n"
        " def __init__(self, number, label): self._value_ = number\n"
        " @classmethod\n def _missing_(cls, value): return cls.OTHER\ndef named(pet): return pet, pet.name"
    )
    assert client.submit(main["named"], main["Pet"].DOG).result(60) == (main["Pet"].DOG, "DOG")


def test_the_end_of_an_executor_with_other_options_leaves_the_workers_alone(client: Client) -> None:
    with client.executor(initializer=int, max_workers=1, on_host=client.hosts()[0].name) as executor:
        pid = executor.submit(os.getpid).result(60)
        with executor.with_options(retries=2) as other:
            assert other.submit(os.getpid).result(60) == pid
        client.job(other.job_id).wait(60)
        assert executor.submit(os.getpid).result(60) == pid
    assert not os.path.exists(f"/proc/{pid}")


CHILDREN = """
import multiprocessing, os, sys, depalma
def renewed():
    return os.getcwd(), {name: value for name, value in os.environ.items() if name.startswith("DEPALMA_")}
def child(number, sender):
    depalma.report(loss=number)
    print("out", number)
    print("err", number, file=sys.stderr)
    sender.send(renewed())
def call(number):
    if number == 0:  # A fork server that starts now inherits these.
        os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
        os.dup2(1, 2)
    context = multiprocessing.get_context(method)
    receiver, sender = context.Pipe()
    process = context.Process(target=child, args=(number, sender))
    process.start()
    process.join()
    assert process.exitcode == 0 and receiver.recv() == renewed()
    return os.getpid()
with depalma.Client() as client:
    pids = set()
    for method in ("fork", "spawn", "forkserver"):
        for number, options in enumerate([{"checkpoint": "saved"}, {}, {"checkpoint": "other"}]):
            job = client.map(call, [number], on_host=client.hosts()[0].name, **options)
            pids.update(job.results())
            assert client.compare(job)[0]["loss"] == number, method
            if number:
                assert (job.logs(), job.logs(0, "stderr")) == (f"out {number}\\n", f"err {number}\\n"), method
    assert len(pids) == 1
"""


def test_a_child_has_what_is_renewed_for_the_call_that_starts_it(environment: dict[str, str]) -> None:
    done = subprocess.run(
        [sys.executable, "-c", CHILDREN], env=environment, capture_output=True, text=True, timeout=100
    )
    assert done.returncode == 0, done.stderr
