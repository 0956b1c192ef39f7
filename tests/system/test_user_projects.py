"""What runs in a user's directory runs on a real cluster, by every way of submitting."""

from __future__ import annotations

import asyncio
import json
import random
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from depalma import AsyncClient, Client, LocalCluster
from depalma.client.project.cache import cache_entry
from depalma.client.project.request import request_of
from depalma.ctl.main import cli
from depalma.errors import ConfigError, HostMismatch
from tests.support.built_packages import built_package
from tests.support.rejections import rejected
from tests.support.user_projects import (
    PASSWORD,
    PYTHON,
    commit_all,
    git,
    library,
    make_wheel,
    package_index,
    pyproject,
    uv,
    uv_variables,
    write,
)
from tests.system.calm import START_S, STEADY

WAIT_S = 120
TRAIN = "import apple, sys\nprint(apple.VERSION, open('rate.txt').read(), *sys.argv[1:])\n"
#: For `eval`, since a function of this module would bring the tests along.
READ = "__import__('apple').VERSION, __import__('pathlib').Path('rate.txt').read_text()"


@pytest.fixture(scope="module")
def variables(tmp_path_factory) -> Iterator[dict[str, str]]:
    with package_index(tmp_path_factory.mktemp("index")) as url:
        yield uv_variables(url, tmp_path_factory.mktemp("cache"))


@pytest.fixture(scope="module")
def cluster(start_cluster, variables) -> Iterator[LocalCluster]:
    with pytest.MonkeyPatch.context() as patch:
        for name, value in variables.items():
            patch.setenv(name, value)
        made = start_cluster(masters=1, agents=1, slots=2, settings=STEADY, start_s=START_S)
    yield made
    assert made.stop() == []


@pytest.fixture(autouse=True)
def root(environment, variables, tmp_path, monkeypatch) -> Path:
    for name, value in (environment | variables).items():
        monkeypatch.setenv(name, value)
    root = write(
        tmp_path / "lab", {"pyproject.toml": pyproject("lab", "apple<2"), "train.py": TRAIN, "rate.txt": "old"}
    )
    monkeypatch.chdir(root)
    return root


def call(line: str, code: int = 0) -> Result:
    done = CliRunner().invoke(cli, shlex.split(line), catch_exceptions=False)
    assert done.exit_code == code, done.output
    return done


def output_of(job: str) -> str:
    call(f"wait --timeout {WAIT_S} {job}")
    return call(f"logs {job}").stdout.strip()


def run(options: str) -> str:
    return output_of(call(f"submit {options}").stdout.strip())


def asked(job: str = "last") -> dict:
    return json.loads(call(f"show -o json {job}").stdout)["asked"]


def test_an_edit_changes_no_queued_job_and_no_environment(root):
    commit = commit_all(root)
    first = call("submit --hold --project . -- python train.py").stdout.strip()
    write(root, {"rate.txt": "new"})
    second = call("submit --project . train.py")
    call(f"release {first}")

    assert (output_of(first), output_of("last")) == ("1.0 old", "1.0 new")
    assert len(second.stderr.splitlines()) == 2, "only where it runs, and its id"
    assert asked(first)["project"]["environment"] == asked()["project"]["environment"]
    shown = call("show last").stdout
    assert f"lab, commit {commit[:12]} with uncommitted changes" in shown
    assert f"Python {PYTHON}, 1 package from pyproject.toml" in shown
    assert "left in its scratch" not in shown

    assert run(f"--like {first} --timeout 1h") == "1.0 old"
    assert (asked()["project"], asked()["timeout_s"]) == (asked(first)["project"], 3600)
    assert run(f"--like {first} -- python train.py again") == "1.0 old again"


def test_a_workspace_and_a_path_dependency_travel_as_source(root, tmp_path):
    more = "[project.scripts]\nfit = 'lab:main'\n[tool.uv.workspace]\nmembers = ['core']\n"
    more += "[tool.uv.sources]\ncore = {workspace = true}\ntools = {path = '../tools'}\n"
    main = (
        "import core, tools, importlib.metadata as m\ndef main(): print(core.VERSION, tools.VERSION, m.version('lab'))"
    )
    write(root, library("lab", "core", "tools", more=more) | {"src/lab/__init__.py": main})
    write(root / "core", library("core", "apple<2"))
    write(tmp_path / "tools", library("tools"))
    uv(root, "lock")
    assert run("--project . -- fit") == "1.0 1.0 1.0"
    environment = asked()["project"]["environment"]

    write(tmp_path, {"tools/src/tools/__init__.py": "VERSION = 'edited'"})
    assert run("--project . -- fit") == "1.0 edited 1.0"
    assert asked()["project"]["environment"] == environment
    assert "left in its scratch" not in call("show last").stdout
    with Client(project=".") as client:
        assert client.submit(eval, "__import__('tools').VERSION").result(WAIT_S) == "edited"


def test_defaults_apply_to_every_command_and_below_the_project(root, monkeypatch):
    settings = "[tool.depalma]\nproject = true\ntimeout = '2h'\nretries = 1\nenv = {A = 1}\n"
    graph = "jobs:\n  fit: {command: python train.py $A, retries: 0}\n"
    write(root, {"pyproject.toml": pyproject("lab", "apple<2") + settings, "graph.yaml": graph, "sub/rate.txt": "sub"})

    assert call("map -k 'python train.py $A {}' ::: x y").stdout == "1.0 old 1 x\n1.0 old 1 y\n"
    assert run("-f graph.yaml") == "1.0 old 1"
    assert (asked()["timeout_s"], asked()["retries"]) == (7200, 0)
    assert re.search("00:00:00 JST", call("cron add yearly @yearly --zone Asia/Tokyo train.py").stderr)
    assert run("--no-project --timeout 1h --env B=2 'ls; echo $A$B'") == "12"
    assert asked()["timeout_s"] == 3600
    with Client() as client:
        assert client.submit(eval, READ).result(WAIT_S) == ("1.0", "old")

    monkeypatch.chdir("sub")
    call("submit --wait --input ../rate.txt=given --output out.txt 'python ../train.py $(cat given) > out.txt'")
    call("result last --output got")
    assert Path("got/sub/out.txt").read_text() == "1.0 sub old\n"
    write(root, {"pyproject.toml": "[tool.depalma]\ngpu = 1"})
    assert "did you mean gpus?" in call("submit -- true", code=2).stderr


def test_a_script_with_metadata_needs_no_option(root):
    head = "#!/usr/bin/env -S uv run --script\n# /// script\n# dependencies = ['apple']\n# ///\n"
    write(root, {"app.py": f"{head}import apple; print(apple.VERSION)\n".replace("\n", "\r\n").encode("utf-16")})
    assert run("app.py") == "2.0"


def test_a_shared_python_is_used_as_it_is(root):
    uv(root, "venv", "--python", sys.executable)
    uv(root, "pip", "install", "--python", ".venv", "apple")
    assert run("--project . --python .venv/bin/python train.py") == "2.0 old"
    assert "environment" not in asked()["project"]


def test_the_advice_on_a_missing_module_can_be_followed():
    advice = call("submit --wait --project . -- python -c 'import pie'", code=1).stderr
    assert "`uv add pie`, or submit with --with pie" in advice
    call("submit --wait --project . --with pie -- python -c 'import pie'")
    with Client(project=".") as client:
        with pytest.raises(ModuleNotFoundError, match=re.escape('packages=["pie"]')):
            client.submit(exec, "import pie").result(WAIT_S)
        client.executor(packages=["pie"]).submit(exec, "import pie").result(WAIT_S)


def test_the_password_of_an_index_reaches_no_master_and_no_host(cluster, root, tmp_path, monkeypatch):
    with package_index(tmp_path / "private", private=True) as url:
        monkeypatch.setenv("UV_DEFAULT_INDEX", url.replace("//", f"//ann:{PASSWORD}@"))
        write(root, {".env": PASSWORD, ".gitignore": ".env"})
        assert ".env" in call("submit --hold --project . --with dough -- python -c 'import apple, dough'").stderr
    call("release last")
    call("wait last")
    found = subprocess.run(["grep", "-rls", PASSWORD, cluster.directory], capture_output=True, text=True, check=False)
    assert found.stdout == ""


def test_a_file_that_looks_secret_needs_a_choice(root):
    write(root, {".env": "KEY=1", "graph.yaml": "jobs: {one: {command: 'true'}}"})
    for words in ("-- true", "-f graph.yaml"):
        assert "to send it: !/.env" in call(f"submit -q --project . {words}", code=2).stderr
    with Client(project=".") as client:
        with pytest.raises(ConfigError, match=r"to leave it out: /\.env"):
            client.command(["true"])
        write(root, {".depalmaignore": "!/.env"})
        assert client.submit(eval, "open('.env').read()").result(WAIT_S) == "KEY=1"
        write(root, {"later.pem": ""})
        with pytest.raises(ConfigError, match=r"later\.pem"):
            client.command(["true"])


def test_an_added_package_comes_from_the_private_index_of_the_project(root, tmp_path):
    with package_index(tmp_path / "private", private=True) as url:
        shutil.rmtree(tmp_path / "private/apple")
        make_wheel(tmp_path / "private/apple", "apple", "0.5")
        write(
            root, {"gpu.txt": f"--extra-index-url {url.replace('//', f'//ann:{PASSWORD}@')}", ".gitignore": "gpu.txt"}
        )
        assert run("--project gpu.txt --with apple -- python -c 'import apple; print(apple.VERSION)'") == "0.5"


def test_the_exported_path_does_not_hide_the_python_of_a_job(root):
    script = "#!/bin/sh\n#SBATCH -o out\n{}\npython3 -c 'import apple; print(apple.VERSION)'\n"
    write(root, {"with.sh": script.format("#DEPALMA --with apple==1.0")})
    for line in ("sbatch --wait with.sh", "submit --wait with.sh"):
        (root / "out").unlink(missing_ok=True)
        call(line)
        assert (root / "out").read_text() == "1.0\n"


def test_functions_see_edits_and_not_what_earlier_calls_wrote(root):
    with Client(project=".") as client:
        assert client.submit(eval, READ).result(WAIT_S) == ("1.0", "old")
        write(root, {"rate.txt": "new"})
        assert list(client.map(eval, [READ]).results()) == [("1.0", "new")]

        spoil = "import os; os.system('echo spoilt > rate.txt; touch model.pt')"
        with pytest.warns(UserWarning, match=r"model\.pt"):
            client.submit(exec, spoil).result(WAIT_S)
        assert list(client.map(eval, [READ] * 8).results()) == [("1.0", "new")] * 8

        nested = f"__import__('depalma').Client().submit(eval, {READ!r}).result()"
        assert client.submit(eval, nested).result(WAIT_S) == ("1.0", "new")
        with pytest.raises(HostMismatch, match=r"has Python 3\.20"):
            client.map(lambda one: one, [1], python="3.20")


async def test_the_asynchronous_client_and_its_graphs_take_a_project():
    async with AsyncClient(project=".") as client:
        assert await (await client.submit(eval, READ)) == ("1.0", "old")
        graph = client.graph()
        graph.command("with", ["python", "train.py"])
        graph.command("without", ["test", "!", "-e", "train.py"], project=False, after="with")
        assert (await (await graph.submit())["without"].wait()).state == "succeeded"


async def test_the_loop_runs_while_the_project_of_a_schedule_is_resolved():
    async with AsyncClient(project=".") as client:
        with cache_entry(request_of(".")):  # Resolving waits for this lock, which a blocked loop would never release.
            adding = asyncio.create_task(client.add_schedule("leap", "0 0 29 2 *", ["true"]))
            await client.schedules()
            assert not adding.done()
        assert (await adding).name == "leap"
        await client.remove_schedule("leap")


def test_an_array_with_gaps_names_its_indices():
    failed = call("submit --wait --array 1,3,7-8 'echo $DEPALMA_TASK_INDEX; test $DEPALMA_TASK_INDEX != 7'", code=1)
    assert "index 7" in failed.stderr
    assert [call(f"logs last.{task}").stdout.strip() for task in range(4)] == ["1", "3", "7", "8"]
    assert re.search(r"\d\.2 +7 +failed", call("show last --tasks failed").stdout)
    assert re.search(r"the array index 7 is \d+\.2", call("logs last.7", code=3).stderr)
    assert "same indices" in call("submit --array 0-3 --after-each last -- true", code=5).stderr


def test_an_array_picks_the_arguments_of_a_map_that_run_again():
    call("map --hold 'echo $DEPALMA_TASK_INDEX {}' ::: a b c d")
    call("submit --wait --like last --array 1,3")
    assert [call(f"logs last.{task}").stdout for task in range(2)] == ["1 b\n", "3 d\n"]
    assert "no task with the index 2" in call("submit --like last --array 2-3", code=5).stderr
    assert run("--like last --array 3-3") == "3 d"


def test_a_job_that_no_host_can_take_gets_a_warning():
    assert "warning: No host can ever run" in call("submit -q --memory 900T -- true").stderr


def test_fetched_code_runs_again_with_the_same_packages_and_without_its_repository(root, tmp_path, monkeypatch):
    look = "import apple, core.version, lab.version\nprint(apple.VERSION, core.version.VERSION, lab.version.VERSION)"
    write(root, built_package("lab", header="rate.txt") | {"look.py": look, "fast.c": ""})
    for directory, tag in ((root, "3"), (write(tmp_path / "core", built_package("core")), "4")):
        commit_all(directory)
        git(directory, "tag", tag)
    assert run("--project . --with ../core --with apple==1.0 look.py") == "1.0 4 3"
    environment = asked()["project"]["environment"]

    call("result last --code --output ../again")
    monkeypatch.chdir(tmp_path / "again")
    shutil.rmtree(root)
    shutil.rmtree(tmp_path / "core")
    again = call("run --project . look.py")
    assert again.stdout.strip() == "1.0 4 3"
    assert "left out" not in again.stderr
    assert asked()["project"]["environment"] == environment
    assert "the source of lab take effect only after" in call("submit --hold --project . look.py").stderr
    call("result last --code --output ../third")
    for name in ("fast.c", "requirements.txt"):
        Path(name).write_text("edited")
        assert name in call("submit -q --project . look.py", code=2).stderr


def test_what_a_compiled_package_from_elsewhere_lacks_is_named(root, tmp_path):
    write(tmp_path / "core", built_package("core", header="a.h") | {"a.h": "", "core/vendor.so": ""})
    assert "core/vendor.so" in call("submit --hold --project . --with ../core -- true").stderr


def test_fetched_code_has_the_files_as_they_were_and_replaces_none_unasked(root, tmp_path, monkeypatch):
    (root / "pyproject.toml").unlink()
    make_wheel(tmp_path / "releases", "plum", "1.0")
    large = random.Random(0).randbytes(3 << 20)
    write(root, {"requirements.txt": f"-f {tmp_path}/releases\nplum", "größe/large": large, "empty": ""})
    with (root / "holes").open("wb") as file:
        file.seek(5 << 20)
        file.write(b"end")
    (root / "twin").hardlink_to(root / "größe/large")
    (root / "data").symlink_to("/nfs/data")
    job = call("submit --hold --project . -- true").stdout.strip()
    monkeypatch.chdir(tmp_path)
    fetched = tmp_path / call(f"result {job} --code").stdout.strip()
    for name in ("größe/large", "twin", "holes", "empty", "train.py"):
        assert (fetched / name).read_bytes() == (root / name).read_bytes()
    assert (fetched / "data").readlink() == Path("/nfs/data")

    write(fetched, {"rate.txt": "mine"})
    assert "--force" in call(f"result {job} --code", code=1).stderr
    assert (fetched / "rate.txt").read_text() == "mine"
    call(f"result {job} --code --force")
    assert (fetched / "rate.txt").read_text() == "old"
    make_wheel(tmp_path / "releases", "plum", "2.0")
    assert run(f"--project {fetched} -- python -c 'import plum; print(plum.VERSION)'") == "1.0"


def test_the_code_of_a_script_is_that_script_and_only_its_user_gets_it(root, tmp_path):
    write(root, {"app.py": '# /// script\n# dependencies = ["apple"]\n# ///\nimport apple; print(apple.VERSION)\n'})
    job = int(call("submit --hold --with apple==1.0 --input rate.txt app.py").stdout)
    with Client() as client:
        fetched = client.job(job).code(tmp_path / "fetched")
        token = client.add_user("stranger").token
    assert {path.name for path in fetched.iterdir()} == {"app.py", "pylock.depalma.toml"}
    assert run(f"{fetched}/app.py") == "1.0"
    with Client(token=token) as stranger, rejected("not_authorised"):
        stranger.job(job).code(tmp_path / "theirs")

    call("submit --hold -- true")
    assert "has no code" in call("result last --code", code=1).stderr
    assert not list(root.glob("*code*"))
    call("result last --code --checkpoint", code=2)


def test_a_script_with_metadata_that_is_named_in_a_copy_keeps_the_snapshot(root):
    script = '# /// script\n# dependencies = ["apple==1.0"]\n# ///\nimport apple, lib; print(apple.VERSION, lib.V)'
    write(root, {"app.py": script, "lib.py": "V = 'old'"})
    call("submit --hold --project . app.py")
    write(root, {"lib.py": "V = 'edited'"})
    done = call("run --like last app.py")
    assert done.stdout == "1.0 old\n"
    assert "the project has changed" in done.stderr


def test_a_copy_finds_its_script_in_the_snapshot_from_any_directory(root, monkeypatch):
    script = "#!/bin/python3 -W error -Xutf8\nimport sys, lib; print(lib.V, *sys.warnoptions, *sys._xoptions)"
    write(root, {"tools/fit.py": script, "tools/lib.py": "V = 'tools'", "lib.py": "V = 'top'"})
    call("submit --hold --project . tools/fit.py")
    monkeypatch.chdir(root / "tools")
    assert run("--like last fit.py") == "tools error utf8"
    write(root, {"tools/fit.py": script + "  # edited"})
    edited = call("run --like last fit.py")
    assert edited.stdout == "tools error utf8\n"
    monkeypatch.chdir(root.parent.parent)
    assert run(f"--project {root} {root}/tools/fit.py") == "tools error utf8"


def test_the_advice_for_edits_names_the_directory_of_the_script(root):
    write(root, {"tools/fit.py": ""})
    job = int(call("submit --hold --project . --input rate.txt tools/fit.py -n 1").stdout)
    write(root, {"tools/fit.py": "edited"})
    assert "--project . tools/fit.py -n 1" in call(f"submit --hold --like {job}").stderr
    write(root, {"fit.py": "another"})
    assert " .../fit.py -n 1" in call(f"submit --hold --like {job}").stderr


def test_a_copy_replaces_its_script_and_its_inputs_each_by_itself(root):
    write(root, {"app.py": "print(open('rate.txt').read())", "rate.txt": "1"})
    job = int(call("submit --hold --input rate.txt app.py").stdout)
    write(root, {"app.py": "print('edited', open('rate.txt').read())", "rate.txt": "2"})
    assert run(f"--like {job} app.py") == "edited 1"
    assert run(f"--like {job} --input rate.txt") == "2"


def test_an_edit_of_the_metadata_of_a_fetched_script_in_a_subdirectory_is_refused(root, tmp_path, monkeypatch):
    script = '# /// script\n# dependencies = ["apple==1.0"]\n# ///\n'
    write(root, {"scripts/app.py": script})
    call("submit --hold --project . scripts/app.py")
    call("result last --code --output ../again")
    monkeypatch.chdir(tmp_path / "again")
    assert "warning" not in call("submit --hold --project . scripts/app.py").stderr

    Path("scripts/app.py").write_text(script.replace("==1.0", ""))
    assert "your edits of scripts/app.py" in call("submit --project . scripts/app.py", code=2).stderr


def test_fetched_code_never_runs_with_the_modules_of_another_directory(root, monkeypatch):
    write(root, {"lib.py": "V = 'old'", "main.py": "import lib; print(lib.V)"})
    call("submit --hold --project . main.py")
    for directory in ("then", "../beside"):
        call(f"result last --code --output {directory}")
    write(root, {"lib.py": "V = 'today'"})

    for words in (
        "--project . then/main.py",
        "then/main.py",
        "--no-project then/main.py",
        "--project . ../beside/main.py",
    ):
        assert "submit from there with --project ." in call(f"run {words}", code=2).stderr
    assert "get only the script from" in call("submit --hold --like last then/main.py", code=2).stderr
    monkeypatch.chdir("then")
    assert "code of an earlier job" in call("run --project .. -- python main.py", code=2).stderr
    assert run("--project . main.py") == "old"

    monkeypatch.chdir(root)
    write(root, {".depalmaignore": "!then/"})
    assert run("--project . then/main.py") == "old"


def test_a_new_command_for_a_task_of_a_map_gets_only_the_values_that_it_asks_for(root):
    write(root, {"train.sh": '#!/bin/sh\necho "$@"\n'})
    job = call("map --wait --header : train.sh --lr {lr} --wd {wd} ::: lr 1 2 ::: wd 3").stdout.strip()

    assert "lr=2 wd=3" in call(f"show {job}.1").stdout
    assert run(f"--like {job}.1 -- echo --lr 5") == "--lr 5"
    assert run(f"--like {job}.1 train.sh --lr 5 --wd {{wd}}") == "--lr 5 --wd 3"
    with Client() as client:
        assert [(row["lr"], row["wd"]) for row in client.compare("last")] == [(5, 3)]
    call(f"submit --wait --like {job} -- echo {{}}")
    assert call("logs last.1").stdout == "2 3\n"


def test_the_advice_for_edits_leads_to_the_directory_in_which_the_job_started(root, monkeypatch):
    monkeypatch.chdir(write(root / "exp", {"rate": "old"}))
    job = call("submit --hold --project .. -- cat rate").stdout.strip()
    Path("rate").write_text("new")
    advice = f"depalmactl submit --like {job} --project .."

    assert f"edits: {advice}" in call(f"submit --hold --like {job}").stderr
    monkeypatch.chdir(root)
    assert f"edits: cd exp && {advice}" in call(f"submit --hold --like {job}").stderr


def test_a_missing_module_of_the_workspace_names_its_member(root):
    write(root, {"pyproject.toml": pyproject("lab") + "[tool.uv.workspace]\nmembers = ['libs/*']"})
    write(root / "libs/one", library("ourlab"))
    assert "submit with --with ./libs/one," in call("run --project . -- python -c 'import ourlab'", code=1).stderr
    call("run --project . --with ./libs/one -- python -c 'import ourlab'")
