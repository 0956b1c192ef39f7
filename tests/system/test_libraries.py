"""Other libraries on a real cluster: the examples of docs/python/libraries.md, and how the plugins fail."""

import io
import mmap
import multiprocessing
import os
import re
import signal
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from tests.system.calm import START_S, STEADY

PAGE = (Path(__file__).parents[2] / "docs" / "python" / "libraries.md").read_text()
SNAKEMAKE = ["-m", *re.search(r"^\$ (snakemake .*)", PAGE, re.MULTILINE)[1].split()]


def blocks(language):
    return re.findall(rf"^```{language}\n(.*?)^```", PAGE, re.DOTALL | re.MULTILINE)


@pytest.fixture(scope="module")
def cluster(start_cluster):
    with start_cluster(masters=1, agents=1, slots=2, settings=STEADY, start_s=START_S) as made:
        yield made


@pytest.fixture
def python(environment, tmp_path):
    def run(*arguments, code=0):
        env = {**environment, "XDG_CACHE_HOME": str(tmp_path / "cache")}
        done = subprocess.run([sys.executable, *arguments], env=env, cwd=tmp_path, capture_output=True, text=True)
        assert done.returncode == code, done.stdout + done.stderr
        return done

    return run


@pytest.fixture
def joblib(client):
    import joblib

    with joblib.parallel_config(backend="depalma"):
        yield joblib


def test_the_page_prints_what_it_says(python, client, tmp_path):
    # The last block is a test, and that of DepalmaCluster is a sketch; test_like_dask.py runs such clusters.
    program = "\n".join(block for block in blocks("python")[:-1] if "DepalmaCluster" not in block)
    (tmp_path / "page.py").write_text(program)

    assert python("page.py").stdout.splitlines() == re.findall(r"print\(.*  # (.*)", program)
    assert [job.state for job in client.jobs(name="powers")] == ["succeeded"] * 3  # two parents took both slots


def test_joblib_tasks_have_the_threads_asked_for(joblib, client):
    with joblib.parallel_config(backend="depalma", client=client, inner_max_num_threads=3):
        threads = joblib.Parallel(n_jobs=5)([joblib.delayed(os.getenv)("OMP_NUM_THREADS")])

    assert threads == ["3"]


KEPT_WORKERS = """
import atexit, os, pathlib, joblib, depalma

def prepare(name):
    atexit.register(pathlib.Path(name).touch)

def worker(**options):
    (found,) = joblib.Parallel(2, backend="depalma", **options)([joblib.delayed(lambda: os.getpid())()])
    return found

choices = [{}, {"initializer": prepare, "initargs": ("a",)}, {"initializer": prepare, "initargs": ("b",)}]
workers = [{worker(**options) for _ in range(5)} for options in choices]
print(max(map(len, workers)) <= 2, len(set().union(*workers)) == sum(map(len, workers)))
"""


def test_workers_stay_for_the_next_parallel_with_their_initializer_and_end_with_the_program(python, tmp_path):
    done = python("-c", KEPT_WORKERS)
    assert (done.stdout, done.stderr) == ("True True\n", "")
    assert {"a", "b"} <= set(os.listdir(tmp_path))


def test_an_option_of_a_job_is_not_ignored_by_parallel(joblib):
    with pytest.raises(TypeError, match=r"'gpus'.*parallel_config"):
        joblib.Parallel(gpus=1)([joblib.delayed(abs)(-1)])


def test_no_global_keeps_what_an_earlier_parallel_has_done_to_it(python):
    program = """
import joblib, depalma
def predict():
    global model
    model = model or path
    return model
for path in "ab":
    model = None
    print(*set(joblib.Parallel(2, backend="depalma")(joblib.delayed(predict)() for _ in range(8))))
"""
    assert python("-c", program).stdout == "a\nb\n"


def test_joblib_has_its_callers_directory_variables_and_stdout(python, tmp_path):
    (tmp_path / "rows").write_text("three")
    program = """
import os, joblib, depalma
os.environ["UNIT"] = "rows"
def inner():
    print(open("rows").read(), os.environ["UNIT"])
def outer():
    inner()
    joblib.Parallel(2)([joblib.delayed(inner)()])
joblib.Parallel(2, backend="depalma")([joblib.delayed(outer)()])
"""
    assert python("-c", program).stdout == "three rows\n" * 2


def test_an_inner_parallel_runs_in_the_project_of_the_outer_one(joblib, client, tmp_path, monkeypatch):
    (tmp_path / "only_here").mkdir()
    (tmp_path / "only_here" / "note").write_text("of the project")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))

    def outer():
        return joblib.Parallel(n_jobs=2)([joblib.delayed(Path("note").read_text)()])

    with joblib.parallel_config(backend="depalma", client=client, project="only_here", python=sys.executable):
        assert joblib.Parallel()([joblib.delayed(outer)()]) == [["of the project"]]


@pytest.mark.parametrize(
    ("options", "is_durable"), [({}, False), ({"durable": True}, True), ({"outputs": "*.txt"}, True)]
)
def test_joblib_and_dask_skip_the_log_unless_their_options_need_it(joblib, client, options, is_durable):
    import dask

    with joblib.parallel_config(backend="depalma", **options):
        assert list(map(len, joblib.Parallel()([joblib.delayed(bytes)(200_000)] * 3))) == [200_000] * 3
    with client.executor(**options) as executor:
        assert dask.delayed(len)(dask.delayed(bytes)(200_000)).compute(scheduler=executor) == 200_000

    assert [client.job(job.id).view().calls is None for job in client.jobs(limit=2)] == [is_durable] * 2


def test_joblib_runs_at_most_n_jobs_at_once(joblib, client, wait_until):
    with joblib.parallel_config(backend="depalma", cpus=0.25, name="bounded"):
        calls = joblib.Parallel(n_jobs=2, return_as="generator")([joblib.delayed(signal.pause)()] * 3)

    (job,) = wait_until(lambda: client.jobs(name="bounded"), lambda jobs: jobs and jobs[0].tasks.running == 2)
    wait_until(
        lambda: str(client.job(job.id).explain()),
        lambda why: "the limit of the job is 2 tasks at once, and 2 are running" in why,
    )
    with pytest.warns(UserWarning, match="cancelled"):
        calls.close()


def test_an_error_cancels_its_parallel_and_no_other(joblib, client):
    other = joblib.Parallel(return_as="generator")(joblib.delayed(abs)(-n) for n in range(50))

    with joblib.Parallel() as parallel:
        with pytest.raises(ZeroDivisionError):
            parallel([joblib.delayed(signal.pause)(), joblib.delayed(divmod)(1, 0)])
        assert parallel([joblib.delayed(abs)(-1)]) == [1]

    assert list(other) == list(range(50))
    states = [client.job(job.id).wait(60).state for job in client.jobs(limit=3)]
    assert states.count("succeeded") == 2


def test_an_array_that_is_changed_between_two_calls_of_a_parallel_arrives_changed(joblib):
    import numpy

    array = numpy.zeros(2**20, numpy.uint8)

    with joblib.Parallel() as parallel:
        for value in (1, 2):
            array[1] = value
            assert parallel([joblib.delayed(numpy.sum)(array)] * 3) == [value] * 3


def test_a_late_argument_that_cannot_be_pickled_is_raised(joblib):
    with pytest.raises(Exception, match="lock"):
        joblib.Parallel(batch_size=1)(joblib.delayed(str)(item) for item in [*range(20), threading.Lock()])


def test_snakemake_runs_a_rule_and_tells_why_another_failed(python, client, tmp_path):
    failing = 'rule render:\n    output: "x"\n    shell: "echo no such $((6 * 7)) font >&2; exit 3"\n'
    (tmp_path / "Snakefile").write_text(blocks("snakemake")[0] + failing)

    done = python(*SNAKEMAKE, "--keep-going", "greet", "render", code=1)

    (job,) = client.jobs(name="greet")
    (used,) = client.accounting(name="greet")
    assert (tmp_path / "greeting.txt").read_text() == f"hello from job {job.id}\n"
    assert used.memory_byte_s / used.slot_s == pytest.approx(10**9 / 2, rel=0.01)
    assert "no such 42 font" in done.stderr


def test_interrupting_snakemake_cancels_its_jobs(environment, client, tmp_path, wait_until):
    (tmp_path / "Snakefile").write_text('rule huge:\n    output: "x"\n    resources: gpu=9\n    shell: "touch x"\n')
    env = {**environment, "XDG_CACHE_HOME": str(tmp_path / "cache")}

    with subprocess.Popen([sys.executable, *SNAKEMAKE], env=env, cwd=tmp_path, stderr=-1, text=True) as snakemake:
        try:
            assert any("of the cluster." in line for line in snakemake.stderr)
            # Snakemake drops a Ctrl-C that comes while it prints; it writes its log file after that.
            (log,) = tmp_path.glob(".snakemake/log/*")
            wait_until(lambda: "of the cluster." in log.read_text())
            snakemake.send_signal(signal.SIGINT)
            snakemake.communicate(timeout=60)
        finally:
            snakemake.kill()

    assert [job.state for job in client.jobs(name="huge")] == ["cancelled"]


def test_the_fixture_gives_each_test_free_slots(python, tmp_path):
    greedy = "import depalma\ndef test_greedy(depalma_client):\n    with depalma.Client() as own:\n"
    greedy += "        assert own.command(['sleep', '1000'], array=2).id == depalma_client.jobs()[0].id\n"
    (tmp_path / "test_mine.py").write_text(greedy + blocks("python")[-1])

    assert "2 passed" in python("-m", "pytest", "-q", "--basetemp=temporary").stdout


@pytest.mark.parametrize("place", ["argument", "dictionary", "closure", "view"])
def test_a_write_to_a_memmap_fails_under_joblib(joblib, tmp_path, place):
    import numpy

    output = numpy.memmap(tmp_path / "output", shape=2, mode="w+")
    call = {
        "argument": joblib.delayed(numpy.ndarray.fill)(output, 1),
        "dictionary": joblib.delayed(lambda given: given["output"].fill(1))({"output": output, "step": 1}),
        "closure": joblib.delayed(lambda: output.fill(1))(),
        "view": joblib.delayed(numpy.ndarray.fill)(numpy.asarray(output)[:2], 1),
    }[place]
    with pytest.raises(ValueError, match="read-only"):
        joblib.Parallel(2)([call, call])
    assert joblib.Parallel(2)([joblib.delayed(len)(output)] * 2) == [2, 2]


def test_only_arrays_whose_writes_would_be_shared_arrive_read_only(client, tmp_path):
    import numpy

    def is_writable(array):
        return executor.submit(lambda given: given.flags.writeable, array).result(60)

    file = tmp_path / "output"
    shared = [numpy.frombuffer(multiprocessing.RawArray("d", 2)), numpy.frombuffer(mmap.mmap(-1, 16))]
    with client.executor() as executor:
        for array in [numpy.memmap(file, shape=2, mode="w+"), numpy.ma.array(shared[0]), *shared]:
            assert not is_writable(array)
        large_result = executor.submit(numpy.ones, 10**6).result(60)
        for array in [numpy.memmap(file, mode="c"), numpy.frombuffer(bytearray(16)), large_result]:
            assert is_writable(array)


SHUFFLES = """
import os, dask, dask.bag, dask.dataframe, depalma

def use_own_temporary_directory(top):
    "Local hosts share all directories, but the path of this descriptor leads to another one on each."
    directory = os.path.join(top, os.environ.get("DEPALMA_HOST", "caller"))
    os.makedirs(directory, exist_ok=True)
    os.dup2(os.open(directory, os.O_RDONLY), 200)

use_own_temporary_directory(os.getcwd())
dask.config.set(temporary_directory="/proc/self/fd/200")
frame = dask.dataframe.from_dict({"key": [number % 7 for number in range(1000)]}, npartitions=6)
shuffled = frame.shuffle("key")
with depalma.Executor(initializer=use_own_temporary_directory, initargs=(os.getcwd(),)) as executor:
    groups = dask.bag.range(1000, npartitions=6).groupby(lambda number: number % 7).compute(scheduler=executor)
    print(sum(len(members) for _, members in groups), len(shuffled.compute(scheduler=executor)))
    try:
        frame.shuffle("key", shuffle_method="disk").compute(scheduler=executor)
    except TypeError as error:
        print(error)
"""


def test_dask_shuffles_all_rows_on_hosts_with_separate_temporary_directories(start_cluster, tmp_path):
    with start_cluster(masters=1, agents=2, slots=1, settings=STEADY, start_s=START_S) as two:
        env = os.environ | {"DEPALMA_MASTERS": ",".join(two.masters), "DEPALMA_TOKEN_FILE": two.token_file}
        done = subprocess.run([sys.executable, "-c", SHUFFLES], env=env, cwd=tmp_path, capture_output=True, text=True)
    assert re.fullmatch(r"1000 1000\nDask shuffles this data through temporary files.*\n", done.stdout), done.stderr
    assert {"h1", "h2"} <= set(os.listdir(tmp_path))


def test_dask_downloads_only_what_is_asked_for_and_frees_the_rest(client, tmp_path, wait_until):
    import dask
    from dask.callbacks import Callback
    from dask.diagnostics import ProgressBar

    def step(number, _before):
        return Noting(number), bytes(200_000)

    class Noting:
        def __init__(self, number):
            self.number = number

        def __setstate__(self, state):
            vars(self).update(state)
            (tmp_path / f"{os.getpid()}-{self.number}").touch()

    def loaded_here():
        return sorted(int(file.name.partition("-")[2]) for file in tmp_path.glob(f"{os.getpid()}-*"))

    def held():
        (program,) = client._core.programs.values()
        return program.ask(lambda: sum(len(link.values) for link in program._sockets))

    last, counts, shown = None, [], io.StringIO()
    for number in range(20):
        last = dask.delayed(step)(number, last)
    with client.executor() as executor:
        assert dask.delayed(abs)(-1).compute(scheduler=executor) == 1
        with ProgressBar(out=shown), Callback(pretask=lambda *_: counts.append(held())):
            assert last.compute(scheduler=executor)[0].number == 19
        assert (loaded_here(), "100% Completed" in shown.getvalue()) == ([19], True)
        assert max(counts) < 5
        wait_until(lambda: not held())

        seen = []
        with Callback(posttask=lambda _key, value, *_: seen.append(value[0].number)):
            last.compute(scheduler=executor)
        assert set(seen) == set(range(20))


def test_an_error_of_dask_cancels_the_other_tasks(client):
    import dask

    with client.executor() as executor:
        with pytest.raises(ZeroDivisionError):
            dask.compute(dask.delayed(signal.pause)(), dask.delayed(divmod)(1, 0), scheduler=executor)
        assert executor({"a": 1, "b": "a", "c": (abs, "b")}, [["a", "b"], "c"]) == ((1, 1), 1)


def test_dask_may_be_imported_after_the_executor_was_made(python):
    program = "import depalma\nwith depalma.Executor():\n    import dask\n"
    assert python("-c", program + "    print(dask.config.get('dataframe.shuffle.method'))").stdout == "tasks\n"


def test_dask_shuffles_without_the_files_of_one_host(client):
    import dask.bag

    too_early = dask.bag.range(10, npartitions=2).groupby(bool)
    with client.executor() as executor:
        groups = dask.bag.range(10, npartitions=2).groupby(bool).compute(scheduler=executor)
        for through_files in (too_early, dask.bag.range(10, npartitions=2).groupby(bool, shuffle="disk")):
            with pytest.raises(TypeError, match="temporary files"):
                through_files.compute(scheduler=executor)
    assert dask.config.get("dataframe.shuffle.method") is None
    assert sorted(len(numbers) for _, numbers in groups) == [1, 9]


def test_joblib_takes_its_default_by_name_too(client) -> None:
    import joblib

    with joblib.parallel_config(backend="depalma", client=client, durable=False):
        assert joblib.Parallel(2)(map(joblib.delayed(abs), [-1, -2])) == [1, 2]
