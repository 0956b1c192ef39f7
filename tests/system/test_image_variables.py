"""Variables reach a job's program through Depalma's own shells, and reach sessions from the job's command."""

from __future__ import annotations

import os
import re
import shutil
import sys
from pathlib import Path

import pytest

from tests.support.images import Layout, member, missing_programs, run, tar_of
from tests.system.one_master import small_cluster  # noqa: F401

pytestmark = [
    pytest.mark.skipif(bool(missing_programs()), reason=f"not installed: {missing_programs()}"),
    pytest.mark.skipif(not shutil.which("dash"), reason="dash is not installed"),
    pytest.mark.timeout(120),
]

SCRIPTS = {
    "lmod": '#!/bin/bash\nmodule() { echo "loaded $2"; }; export -f module; exec "$@"',
    "activate": '#!/bin/bash\nexport ACTIVE=yes; exec "$@"',
    "supervise": '#!/bin/bash\nmkfifo /up; (export ACTIVE=yes; "$@") & p=$!; sh -c ": >/up; sleep 99" & wait $p',
    "stay": '#!/bin/bash\nexport ACTIVE=yes; "$@" <<<"echo ready; sleep 99; true"; true',
    "wait": '#!/bin/bash\n"$@"; exit',
    "beside": "#!/bin/sh\ncat /up; echo ready; sleep 99; true",
    "private": "#!/bin/sh\nACTIVE=private sh -c 'echo ready; sleep 99'; true",
}


@pytest.fixture
def image(tmp_path, monkeypatch):
    """`image(SHELLS, SETTING...)` returns the path of an image that has these shells of the host; `sh` is dash."""
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))

    def make(shells: list[str], *settings: str) -> str:
        programs = {f"bin/{name}": shutil.which("dash" if name == "sh" else name) for name in shells}
        libraries = {path[1:]: path for one in programs.values() for path in re.findall(r"/\S+", run("ldd", one))}
        files = {name: Path(path).read_bytes() for name, path in (programs | libraries).items()}
        files |= {f"bin/{name}": f"{text}\n".encode() for name, text in SCRIPTS.items()}
        layout = Layout(tmp_path / "image")
        layout.add_busybox("only", *(member(name, data, mode=0o755) for name, data in files.items()))
        run("umoci", "config", "--image", f"{layout.path}:only", *(f"--config.{one}" for one in settings))
        return str(layout.path)

    return make


def test_a_script_gets_the_functions_of_the_entry_point(ctl, image, tmp_path):
    (tmp_path / "job.sh").write_text("#!/bin/bash\nmodule load new; env | grep ^a.b=\n")
    lmod = image(["sh", "bash"], "entrypoint=lmod", "env=a.b=c")
    assert ctl("run", "--image", lmod, "job.sh").stdout == "loaded new\na.b=c\n"


@pytest.mark.parametrize("shells", [["sh"], ["sh", "bash"]], ids=" ".join)
def test_srun_passes_on_any_name(ctl, image, shells):
    done = ctl("srun", f"--container-image={image(shells, 'env=a.b=c')}", "env", env={"my-option": "1"})
    assert {"a.b=c", "my-option=1"} <= set(done.stdout.splitlines())


@pytest.mark.parametrize(("shells", "said"), [(["sh"], "sh"), (["sh", "bash"], "bash")])
def test_a_line_runs_in_bash_if_the_image_has_one(ctl, image, shells, said):
    assert ctl("run", "--image", image(shells), "echo ${BASH_VERSION:+ba}sh").stdout == f"{said}\n"


def test_any_name_reaches_a_slurm_script_without_an_image(ctl, tmp_path):
    (tmp_path / "job.py").write_text("#!/usr/bin/env python3\nimport os; print(os.environ.get('a.b'))\n")
    value = "it's * $HOME\n  größe="
    ctl("sbatch", "--wait", "--output=out", "job.py", env={"a.b": value})
    assert (tmp_path / "out").read_text() == f"{value}\n"


def test_a_command_with_limits_gets_its_functions(ctl, tmp_path):
    (tmp_path / "lr=1").symlink_to(shutil.which("bash"))
    function = {"BASH_FUNC_greet%%": "() { echo hello; }"}
    assert ctl("run", "--cwd=.", "--memory=1G", "--", "./lr=1", "-c", "greet", env=function).stdout == "hello\n"


def test_an_image_without_env_still_runs_a_script(ctl, image, tmp_path):
    (tmp_path / "job.sh").write_text("#!/bin/bash\necho started\n")
    path = image(["sh", "bash"], "env=a.b=c")
    (tmp_path / "layer").write_bytes(tar_of(member("bin/.wh.env", b"")))
    run("umoci", "raw", "add-layer", "--image", f"{path}:only", tmp_path / "layer")
    assert ctl("run", "--image", path, "job.sh").stdout == "started\n"


@pytest.mark.parametrize(
    ("entry_point", "command"), [("supervise", "beside"), ("activate", "private"), ("stay", "bash")]
)
def test_sessions_get_the_variables_of_the_command(ctl, client, image, wait_until, entry_point, command):
    job = client.command([command], image=image(["bash"], f"entrypoint={entry_point}", "env=a.b=c"))
    try:
        wait_until(job.logs)
        for words in (["exec", str(job.id), "--"], ["ssh", str(job.id), "-F", os.devnull]):
            assert {"ACTIVE=yes", "a.b=c"} <= set(ctl(*words, "env").stdout.splitlines())
    finally:
        job.cancel()


def test_a_script_does_not_get_the_separator_of_the_shell_before_it(ctl, image, tmp_path):
    (tmp_path / "job").write_text('#!/bin/awk -f\nBEGIN { print index(ENVIRON["IFS"], "\\037") }\n')
    assert ctl("run", "--image", image(["sh"], "env=IFS=x"), "job").stdout == "0\n"


def test_keeping_a_function_takes_no_process_of_a_limit(ctl):
    function = {"BASH_FUNC_greet%%": "() { echo hello; }"}
    assert ctl("run", "--max-processes=1", "--", "bash", "-c", "greet", env=function).stdout == "hello\n"


def test_an_ordinary_script_starts_under_a_limit_of_one_process(ctl, tmp_path):
    (tmp_path / "job.sh").write_text("#!/bin/bash\necho started\n")
    assert ctl("run", "--max-processes=1", "job.sh").stdout == "started\n"


@pytest.mark.parametrize(
    ("settings", "limit", "command"),
    [
        ([], 1, ["job.sh"]),
        ([], 1, ["--", "depalmactl", "--version"]),
        (["entrypoint=wait", "env=a.b=c"], 2, ["echo started"]),
    ],
)
def test_the_start_in_an_image_takes_no_process_of_a_small_limit(ctl, image, tmp_path, settings, limit, command):
    (tmp_path / "job.sh").write_text("#!/bin/bash\necho started\n")
    done = ctl("run", "--image", image(["sh", "bash"], *settings), f"--max-processes={limit}", *command)
    assert done.stdout


def test_a_python_script_starts_under_a_limit_of_one_process(ctl, tmp_path):
    (tmp_path / "job.py").write_text('# /// script\n# requires-python = ">=3"\n# ///\nprint("started")\n')
    assert ctl("run", "--max-processes=1", f"--python={sys.executable}", "job.py").stdout == "started\n"


def test_a_script_that_is_copied_into_an_image_gets_its_variables(ctl, client, image, tmp_path):
    (tmp_path / "job.sh").write_text("#!/bin/bash\nenv\n")
    first = ctl("submit", "-q", "job.sh").stdout.strip()
    copy = ctl("submit", "-q", "--like", first, "--image", image(["sh", "bash"], "env=a.b=c")).stdout
    assert "a.b=c" in client.job(int(copy)).wait(100).logs().splitlines()


def test_a_script_takes_its_place_in_the_project_without_a_process(ctl, tmp_path):
    (tmp_path / "job.sh").write_text('#!/bin/bash\necho "${0#"$PWD"}"\n')
    done = ctl("run", "--project=.", f"--python={sys.executable}", "--max-processes=1", "job.sh")
    assert done.stdout == "/job.sh\n"
