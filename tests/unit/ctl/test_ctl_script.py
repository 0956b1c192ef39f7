"""Job scripts: directives, and command lines that really run."""

from __future__ import annotations

import contextlib
import json
import os
import random
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from depalma.agent.scripts.start import ScriptFiles
from depalma.ctl.commands.submission.submit import submit
from depalma.ctl.session import CliSession
from depalma.ctl.slurm import notation
from depalma.ctl.slurm.lab import Lab
from depalma.ctl.slurm.options import SBATCH
from depalma.ctl.slurm.submitter import exported
from depalma.ctl.spec.script import Directive, Script
from depalma.ctl.spec.script_job import described, merged
from depalma.model import Payload
from depalma.model.attempts.set_variables import users_variables
from depalma.model.data.job_paths import SlurmScript, SubmitDirectory
from depalma.model.jobs import JobSpec, Project
from depalma.model.submission import slurm_arrays
from depalma.model.submission.scripts import ScriptError, interpreter_of
from depalma.model.submission.typed_commands import SCRIPT_START
from tests.command_line import root_context


def lab() -> Lab:
    """Returns one that has asked its cluster already."""
    made = Lab(CliSession())
    made.settings = {"cluster": "lab", "translations": {"qos=low": "--priority -5", "reservation": "--group {}"}}
    host = {"slots": 8, "memory_bytes": 1 << 36, "gpus": 2, "resources": {"matlab": 2}}
    made.cards_by_host = lambda model: Counter()
    made.hosts = [
        host | {"name": "n01", "groups": ["debug"], "labels": {"gpu": "a100", "avx": "yes", "cpu": "amd"}},
        host | {"name": "n02", "groups": [], "labels": {"cpu": "intel"}},
    ]
    return made


def directives(text: str) -> list[Directive]:
    return Script(text).directives(lab())


def arguments_of(text: str) -> list[str]:
    """Returns the arguments of all directives in one list."""
    return [argument for directive in directives(text) for argument in directive.arguments]


def test_directives_are_read_from_the_leading_comments_only() -> None:
    text = "#!/bin/sh\n# a comment\n\n#DEPALMA --name 'my job' --tag a\n#SBATCH -J other\necho hi\n#SBATCH --bogus\n"
    assert arguments_of(text) == ["--name", "my job", "--tag", "a", "--name", "other"]
    assert [directive.line for directive in directives(text)] == [4, 5]


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("--job-name=train", ["--name", "train"]),
        ("-J train", ["--name", "train"]),
        ("-Jtrain", ["--name", "train"]),
        ("--time=30", ["--timeout", "1800"]),
        ("--time=01:30:00", ["--timeout", "5400"]),
        ("--time=10:30", ["--timeout", "630"]),
        ("--time=1-12", ["--timeout", "129600"]),
        ("--time=1-00:30", ["--timeout", "88200"]),
        ("-t 2-03:04:05", ["--timeout", "183845"]),
        ("--array=0-15%4", ["--array", "0-15%4"]),
        ("-a 1-3", ["--array", "1-3"]),
        ("--cpus-per-task=4", ["--cpus", "4"]),
        ("--mem=500", ["--memory", "500M"]),
        ("--mem=4G", ["--memory", "4G"]),
        ("--nice=100", ["--priority", "-100"]),
        ("--nodes=1 --ntasks=1", []),
        ("-N 1 -n1 --no-requeue -H", ["--not-restartable", "--hold"]),
        ("--nice -N 1-1 --job=x", ["--priority", "-100", "--name", "x"]),
        ("-t UNLIMITED", ["--timeout", "0"]),
        ("-a 5", ["--array", "5-5", "--tag=slurm-array:5"]),
        ("-a 1-10:2%2", ["--array", "0-4%2", "--tag=slurm-array:1-9:2"]),
        ("-N 2 --ntasks-per-node=2 -c 2 --mem-per-cpu=512", ["--memory", "2G", "--cpus", "4"]),
        ("-G 2 --cpus-per-gpu=3 --mem=1 --mem-per-gpu=1G", ["--gpus", "2", "--memory", "2G", "--cpus", "6"]),
        ("--gpus=0.5 -c 0.5", ["--gpus", "0.5", "--cpus", "0.5"]),
        ("--gres=gpu:a100:2 -L matlab@db", ["--resource", "matlab=1", "--gpus", "2", "--label", "gpu=a100"]),
        ("-p debug --exclusive", ["--tag", "partition:debug", "--group", "debug", "--cpus", "8"]),
        ("-C 'avx&(amd|intel)'", ["--label", "avx", "--label", "cpu in amd,intel"]),
        ("-x n[02-09]", ["--on-host", "n01"]),
        ("-d afterok:1:2,afternotok:3", ["--after", "1:ok", "--after", "2:ok", "--after", "3:fail"]),
        ("-q low --reservation=course", ["--priority", "-5", "--group", "course", "--tag", "qos:low"]),
        ("--mail-type=END,FAIL --mail-user a@b", ["--mail-type", "END,FAIL", "--mail-user", "a@b"]),
        ("--chdir=/data   # a comment", ["--cwd", "/data"]),
    ],
)
def test_slurm_options(line: str, expected: list[str]) -> None:
    assert arguments_of(f"#!/bin/bash\n#SBATCH {line}\ntrue\n") == expected


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("--partiton=debug", "did you mean --partition?"),
        ("--ntasks=0", "--ntasks=0: not a whole number above 0"),
        ("--time=soon", "not a time of Slurm"),
        ("--job-name", "a value is missing"),
        ("--nice=a", "--nice"),
        ("debug", "not an option"),
        ("--job-name='x", "No closing quotation"),
    ],
)
def test_bad_directive_names_its_line(line: str, words: str) -> None:
    with pytest.raises(ScriptError, match=r"^line 2: ") as caught:
        directives(f"#!/bin/bash\n#SBATCH {line}\n")
    assert words in str(caught.value)


def test_all_that_is_wrong_is_in_one_list() -> None:
    with pytest.raises(ScriptError, match=r"line 1: --mem=x.*\n  line 2: --array=3-1.*\n  line 3: --dependency"):
        directives("#SBATCH --mem=x\n#SBATCH -a 3-1\n#SBATCH -d afterok:\n")


def test_any_value_of_any_option_is_taken_or_refused() -> None:
    rng, options = random.Random(1), str(SBATCH).split(", ")
    taken = 0
    for _ in range(3000):
        values = ["".join(rng.choices([*"0123,-:%[]@|.²", "gpu", "G"], k=rng.randrange(4))) for _ in range(2)]
        with contextlib.suppress(ScriptError):
            taken += bool(directives("".join(f"#SBATCH {rng.choice(options)}={value}\n" for value in values)))
    assert taken > 100


def test_the_tags_of_an_array_keep_its_indices() -> None:
    rng = random.Random(2)
    for count in (1, 2, 3, 50, 2000):
        indices = rng.sample(range(5000), count)
        _, _, *tags = notation.parse_array(",".join(map(str, indices))).arguments()
        assert max(map(len, tags)) <= 200
        assert list(slurm_arrays.tagged_indices([tag.removeprefix("--tag=") for tag in tags], count)) == sorted(indices)


def test_export() -> None:
    mine = {"A": "1", "B": "2", "DEPALMA_TOKEN": "secret", "SLURM_JOB_ID": "7", "SLURM_NTASKS": "3"}
    assert exported({}, mine) == ({}, {"A": "1", "B": "2"})
    assert exported({"export": "A=0,ALL,'B=x,y'"}, mine) == ({"A": "1", "B": "x,y"}, {})
    assert exported({"export": "B,C=,D"}, mine) == ({"B": "2", "C": ""}, {})
    assert exported({"export": "NONE"}, mine) == ({}, {})


def start(scratch: Path, script: Script, project=None, cwd="", task=0, **fields) -> list[str]:
    """Writes what a host would write, and returns what it would run."""
    sent = described(script, project, cwd)
    spec = JobSpec(kind="command", argv=(script.name,), script=sent, project=project, cwd=cwd, **fields)
    ScriptFiles(spec, sent, script.saved, 42, task).write(scratch)
    return [*SCRIPT_START, script.name, "a b", "c"]


def run(scratch: Path, script: Script, project=None, cwd="", **env: str) -> str:
    """Runs what a host would run, and returns what it prints."""
    return output_of(start(scratch, script, project, cwd), scratch, cwd, **env)


def output_of(argv: list[str], scratch: Path, cwd="", **env: str) -> str:
    env = {**os.environ, **env, "DEPALMA_SCRATCH": str(scratch)}
    return subprocess.check_output(argv, cwd=cwd or None, env=env, text=True, timeout=30)


@pytest.fixture
def at_home(tmp_path, monkeypatch):
    """`at_home(name, text, then=...)` submits tools/NAME, changes it, and runs it in the caller's directory."""
    (tmp_path / "tools").mkdir()
    (tmp_path / "tools/rate").write_text("5")
    monkeypatch.chdir(tmp_path)

    def submit_and_run(name: str, text: str, then=None, **env: str) -> str:
        (file := Path("tools", name)).write_bytes(text.encode())
        here = SubmitDirectory(str(tmp_path), is_shared=True)
        argv = start(tmp_path / "scratch", Script.read(str(file)), submit_directory=here)
        if then:
            then(file)
        return output_of(argv, tmp_path / "scratch", **env)

    return submit_and_run


def edit(file: Path) -> None:
    file.write_text("edited")


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('test -f "$0" && echo "${0##*/} $# $1"', "job.sh 2 a b\n"),
        ('#!/bin/bash -eu\necho "${0##*/} $# $1"', "job.sh 2 a b\n"),
        ('#!/usr/bin/env -S bash -e\necho "${0##*/} $# $1"', "job.sh 2 a b\n"),
        ("#!/usr/bin/env python3\nimport sys\nprint(len(sys.argv) - 1, sys.argv[1])", "2 a b\n"),
        ("#!/usr/bin/env python3\n# coding: latin-1\nprint(len('ü'))", "1\n"),
        ("#!/usr/bin/awk -f\nBEGIN { print ARGV[1] }", "a b\n"),
    ],
)
def test_a_script_runs_with_its_arguments(text: str, expected: str, tmp_path: Path) -> None:
    assert run(tmp_path, Script(text, name="job.sh")) == expected


@pytest.mark.parametrize(("path", "shell"), [(os.defpath, "bash"), ("/no/programs", "sh")])
def test_a_script_that_names_no_interpreter_runs_in_bash_if_there_is_one(tmp_path, path, shell) -> None:
    script = Script("read -r name </proc/$$/comm; echo $name", name="job.sh")
    assert run(tmp_path, script, PATH=path) == f"{shell}\n"


@pytest.mark.parametrize("then", [None, edit, Path.unlink])
@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("job.sh", 'cat "$(dirname "$0")/rate"'),
        ("job.sh", '#!/bin/sh -\r\ncat "${0%/*}/rate"\r\n'),
        ("job.sh", '#!/usr/bin/env -S bash -euo pipefail\ncd "${BASH_SOURCE%/*}"; cat rate'),
        ("job.sh", '(return 0 2>/dev/null) || [[ $0 != "${BASH_SOURCE[0]}" || $LINENO != 1 ]] || cat "${0%/*}/rate"'),
        ("job.py", "import pathlib, sys; print(pathlib.Path(sys.argv[0]).with_name('rate').read_text(), end='')"),
        ("job.py", "print(open(globals()['__fi' + 'le__'].replace('job.py', 'rate')).read(), end='')"),
    ],
)
def test_at_home_the_submitted_text_runs_under_its_own_name(at_home, name, text, then) -> None:
    assert at_home(name, text, then) == "5"
    assert set(os.listdir("tools")) <= {name, "rate"}


@pytest.mark.parametrize("few_processes", ["", "1"])
@pytest.mark.parametrize(
    ("name", "text", "env"),
    [
        ("job.pl", 'use FindBin;\r\nopen my $rate, "$FindBin::Bin/rate" or die; print <$rate>;', {}),
        ("job.sh", 'cat "${BASH_SOURCE%/*}/rate"', {"BASH_ENV": "/dev/null"}),
    ],
)
def test_an_interpreter_that_needs_the_original_runs_it_only_unchanged(at_home, capfd, name, text, env, few_processes):
    env = env | {"DEPALMA_FEW_PROCESSES": few_processes}
    assert at_home(name, text, **env) == "5"
    for then in (edit, Path.unlink):
        with pytest.raises(subprocess.CalledProcessError, match="126"):
            at_home(name, text, then, **env)
        assert f"tools/{name} is no longer as it was submitted" in capfd.readouterr().err


@pytest.mark.parametrize("shell", ["/bin/bash", "/bin/sh"])
def test_an_edit_does_not_reach_a_running_shell(at_home, shell) -> None:
    assert at_home("job.sh", f'#!{shell}\nyes "echo edited" | head -n 9999 >"$0"\n#{"-" * 9999}\necho sent') == "sent\n"


def test_a_file_that_a_script_sources_knows_its_own_name(at_home) -> None:
    Path("lib.sh").write_text('echo "${BASH_SOURCE[0]}" "${BASH_SOURCE[1]##*/}"')
    assert at_home("job.sh", ". ./lib.sh; printenv BASH_SOURCE || echo unset") == "./lib.sh job.sh\nunset\n"


@pytest.mark.parametrize("method", ["spawn", "forkserver"])
def test_the_children_and_the_source_of_an_edited_python_script_are_the_submitted_ones(at_home, method) -> None:
    text = (
        "import inspect, multiprocessing, os\n"
        "def own(): return os.path.basename(__file__)\n"
        "if __name__ == '__main__':\n"
        f"    with multiprocessing.get_context('{method}').Pool(1) as pool:\n"
        "        print(pool.apply_async(own).get(20), inspect.getsource(own)[:9])\n"
    )
    assert at_home("job.py", text, edit) == "job.py def own()\n"


def test_python_at_home_differs_in_nothing_that_a_script_looks_at(at_home, capfd) -> None:
    Path("tools/signal.py").write_text("print('mine')")
    text = "import sys, signal\nprint(sorted(globals()), __doc__, __spec__, __file__, sys.argv, sys.path)\n1 / 0\n"
    with pytest.raises(subprocess.CalledProcessError) as sent:
        at_home("job.py", text)
    direct = subprocess.run(["python3", Path.cwd() / "tools/job.py", "a b", "c"], capture_output=True, text=True)
    assert (sent.value.stdout, capfd.readouterr().err) == (direct.stdout, direct.stderr)


def test_a_nested_job_does_not_get_the_path_of_a_scripts_modules(tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("job.py").write_text("import json, os; print(json.dumps(dict(os.environ)))")
    variables = json.loads(run(tmp_path / "scratch", Script.read("job.py"), PYTHONPATH="/mine"))
    assert variables["PYTHONPATH"].startswith(str(tmp_path))
    assert users_variables(variables)["PYTHONPATH"] == "/mine"


def test_without_a_directory_a_script_runs_as_its_copy(tmp_path, monkeypatch, capfd) -> None:
    monkeypatch.chdir(tmp_path)
    Path("job.sh").write_text('echo "$0"')
    assert run(tmp_path / "scratch", Script.read("job.sh")) == f"{tmp_path}/scratch/.depalma/script/job.sh\n"
    assert capfd.readouterr().err == ""


@pytest.mark.parametrize("few_processes", ["", "1"])
@pytest.mark.parametrize("in_snapshot", ['echo "$0"\n', 'echo "$0"\r\n', "echo older\n", None])
def test_the_copy_of_a_projects_script_lies_among_its_neighbours(tmp_path, monkeypatch, in_snapshot, few_processes):
    (tmp_path / "top/tools").mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "top/tools")
    Path("job.sh").write_text('echo "$0"\n')
    place = tmp_path / "scratch/tools/job.sh"
    if in_snapshot is not None:
        place.parent.mkdir(parents=True)
        place.write_text(in_snapshot)
    project = Project(source=Payload(inline=b"tree"), name="top", directory="tools")
    said = run(tmp_path / "scratch", Script.read("job.sh"), project=project, DEPALMA_FEW_PROCESSES=few_processes)
    assert said == f"{place}\n"


@pytest.mark.parametrize("named", ["tools/fit.py", "link.py", "{}/linked/tools/fit.py"])
def test_a_neighbour_wins_however_it_is_reached(tmp_path, monkeypatch, named) -> None:
    (tmp_path / "top/tools").mkdir(parents=True)
    (tmp_path / "linked").symlink_to("top")
    monkeypatch.chdir(tmp_path / "top")
    Path("link.py").symlink_to("tools/fit.py")
    for module in ("config", "tools/config"):
        Path(f"{module}.py").write_text(f"print({module!r})")
    Path("tools/fit.py").write_text("import importlib; importlib.import_module('config')")
    assert run(tmp_path / "scratch", Script.read(named.format(tmp_path))) == "tools/config\n"


def make_modules(*names: str) -> None:
    for name in names:
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(f"print({name!r}, flush=True)")


@pytest.mark.parametrize("first_line", ["", "#!/usr/bin/env -S uv run --script", "#SBATCH -n1"])
@pytest.mark.parametrize(("module", "imported"), [("tools/net.py", "tools/net.py"), ("other.py", "site/net.py")])
def test_a_script_imports_as_at_home(tmp_path, monkeypatch, capfd, first_line, module, imported) -> None:
    monkeypatch.chdir(tmp_path)
    make_modules("net.py", "site/net.py", "tools/fit.py", module)
    Path("tools/fit.py").write_text(f"{first_line}\n__import__('n' + 'et')")
    said = run(tmp_path / "scratch", Script.read("tools/fit.py"), project=Project(), PYTHONPATH="site")
    assert (said, capfd.readouterr().err) == (f"{imported}\n", "")


@pytest.mark.parametrize("path", ["fit.py", "tools/fit.py", "../fit.py"])
def test_a_script_in_a_scratch_directory_imports_its_inputs(tmp_path, monkeypatch, path) -> None:
    (tmp_path / "here/tools").mkdir(parents=True)
    monkeypatch.chdir(tmp_path)
    make_modules("net.py", "scratch/net.py")
    monkeypatch.chdir("here")
    Path(path).write_text("import net")
    argv = start(tmp_path / "scratch", Script.read(path))
    assert output_of(argv, tmp_path / "scratch", cwd=tmp_path / "scratch") == "scratch/net.py\n"


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("/usr/bin/env -S SEED=3 python2 -O", "3 1"),
        ("/no/such/python3 -O", "None 1"),
        ("/usr/bin/env python", "None 0"),
        ("/usr/bin/env -S uv run --script", "None 0"),
        ("/usr/bin/env -S SEED=3 uv -q run --script", "3 0"),
    ],
)
def test_a_projects_python_replaces_only_the_python_of_the_first_line(tmp_path, line, said) -> None:
    text = f"#!{line}\nimport os, sys; print(sys.executable, os.environ.get('SEED'), sys.flags.optimize)"
    project = Project(interpreter=sys.executable)
    assert run(tmp_path, Script(text, name="fit.py"), project=project) == f"{sys.executable} {said}\n"


def test_options_of_uv_that_a_projects_python_cannot_honour_are_refused(tmp_path) -> None:
    with pytest.raises(ScriptError, match="cannot honour --with num==2"):
        start(tmp_path, Script("#!/usr/bin/env -S uv run --with num==2\n"), project=Project())


@pytest.mark.parametrize(
    ("array", "said"),
    [
        ({"count": 4}, "42 0 3 3\n"),
        ({"count": 3, "indices": (3, 5, 8)}, "42 3 8 3\n"),
        ({"count": 3, "tags": ("slurm-array:1-9:4",)}, "42 1 9 3\n"),
    ],
)
def test_a_slurm_script_finds_slurms_names_and_keeps_its_line_numbers(tmp_path: Path, array, said) -> None:
    script = Script("#!/bin/bash\n\necho $SLURM_ARRAY_JOB_ID $SLURM_ARRAY_TASK_MIN $SLURM_ARRAY_TASK_MAX $LINENO\n")
    argv = start(tmp_path, script, slurm_script=SlurmScript(), **array)
    assert output_of(argv, tmp_path, DEPALMA_JOB_ID="42", DEPALMA_ATTEMPT="1") == said


def test_a_slurm_script_stays_a_copy_in_its_submitters_directory(tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("job.sh").write_text('echo "$0"')
    argv = start(tmp_path / "scratch", Script.read("job.sh"), cwd=str(tmp_path), slurm_script=SlurmScript())
    assert output_of(argv, tmp_path / "scratch", DEPALMA_ATTEMPT="1") == f"{tmp_path}/scratch/.depalma/script/job.sh\n"


def test_a_script_that_cannot_be_sent() -> None:
    with pytest.raises(ScriptError, match="no interpreter"):
        interpreter_of("job", "#!\necho")


def test_what_adds_up_adds_up_and_of_the_rest_the_last_wins(tmp_path: Path) -> None:
    """A script that needs a licence still needs it when the command line asks for a tape drive, too."""
    text = (
        "#!/bin/sh\n"
        "#DEPALMA --resource lic=1 --resource tape=1 --limit a=5 --tag s --env A=1 --retries 1 --name first\n"
        "#DEPALMA --resource tape=2 --tag t --env A=2 --retries 2\n"
    )
    path = tmp_path / "job.sh"
    path.write_text(text)
    words = ["--resource", "tape=3", "--limit", "b=3", "--tag", "cli", "--retries", "3", str(path)]
    context = submit.make_context("submit", words, parent=root_context())
    options = merged(context, directives(text))
    assert options["resources"] == {"lic": 1, "tape": 3}
    assert options["limits"] == {"a": 5, "b": 3}
    assert options["tags"] == ("s", "t", "cli")
    assert options["env"] == ("A=1", "A=2")
    assert (options["retries"], options["name"]) == (3, "first")

    context = submit.make_context("submit", [str(path)], parent=root_context())
    options = merged(context, directives(text))
    assert options["resources"] == {"lic": 1, "tape": 2}
    assert (options["retries"], options["tags"]) == (2, ("s", "t"))


def test_types_of_mail_add_up_over_lines() -> None:
    assert arguments_of("#SBATCH --mail-type=BEGIN\n#SBATCH --mail-type=END\n") == ["--mail-type", "BEGIN,END"]
