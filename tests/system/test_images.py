"""Jobs run in real images from real registries, on agents whose account is not root."""

from __future__ import annotations

import base64
import glob
import json
import os
import re
import shutil
import signal
import sys
import tarfile
import tempfile
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import psutil
import pytest

from depalma import Client, HostMismatch, JobFailed, JobHandle, LocalCluster
from depalma.client.routes import plain
from depalma.errors import ConfigError, Rejected
from tests.support import other_account
from tests.support.gpus import Device, Nvml
from tests.support.images import (
    LOGIN,
    Layout,
    hardlink,
    member,
    missing_programs,
    run,
    run_with_crun,
    running_registry,
    symlink,
    tar_of,
)
from tests.support.outside_edits import check_random_edits, outside_directory
from tests.support.package_server import serving
from tests.support.processes import living
from tests.system.calm import CALM, START_S

pytestmark = [
    pytest.mark.skipif(os.getuid() != 0, reason="only root can start agents under another account"),
    pytest.mark.skipif(bool(missing_programs()), reason=f"not installed: {missing_programs()}"),
    pytest.mark.timeout(300),
]

LOWER = tar_of(
    *(member(name) for name in ("app/", "app/old/", "app/old/a", "app/gone", "app/becomes-directory")),
    member("app/data", b"data", uid=12345, gid=54321, mode=0o640),
    member("app/start.sh", b'#!/bin/sh\nexport STARTED=yes\nexec "$@"\n', mode=0o755),
)
UPPER = tar_of(
    *(member(name) for name in ("app/old/", "app/old/b", "app/old/.wh..wh..opq", "app/.wh.gone")),
    member("app/becomes-directory/"),
    hardlink("app/same", "app/data"),
    symlink("app/short cut", "/opt"),
    member("opt/"),
    member("app/short cut/größe", b"through a link"),
    member("app/pipe", type=tarfile.FIFOTYPE),
)
#: This small image lacks the directory in /usr/local through which Debian's Python would get Depalma.
LENT = {"PYTHONPATH": "/.depalma/tools/site-packages"}


@pytest.fixture(scope="module")
def top() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="images") as name, pytest.MonkeyPatch.context() as patch:
        os.chmod(name, 0o755)
        for variable in ("XDG_CACHE_HOME", "XDG_CONFIG_HOME", "DOCKER_CONFIG", "REGISTRY_AUTH_FILE"):
            patch.setenv(variable, f"{name}/{variable}")
        yield Path(name)


@pytest.fixture(scope="module")
def layout(top) -> Layout:
    made = Layout(top / "layout")
    made.add_debian("debian")
    made.add_bare("bare")
    settings = "env=COLOUR=red", "env=PATH=/app:/usr/bin:/bin", "workingdir=/app", "entrypoint=./start.sh", "cmd=pwd"
    made.add("app", LOWER, UPPER, base="debian", config=settings)
    return made


@pytest.fixture(scope="module")
def registry(top):
    with running_registry(top / "registry") as running:
        yield running


@pytest.fixture(scope="module")
def app(registry, layout) -> str:
    return registry.push(layout, "app")


@pytest.fixture(scope="module")
def app_with_client(registry, layout, top) -> str:
    """Has what a `Client` needs on the image's Python 3.11. The agent lends such packages only to its own version."""
    site, layer = "usr/lib/python3/dist-packages", top / "client.tar"
    wanted = "--python-version", "3.11", "--only-binary", ":all:", "msgspec", "blake3", "pyfastcdc", "pathspec"
    run(sys.executable, "-m", "pip", "install", "--quiet", "--no-compile", "--target", top / "client" / site, *wanted)
    run("tar", "-c", "-f", layer, "-C", top / "client", site)
    layout.add("app-with-client", layer, base="app")
    return registry.push(layout, "app-with-client")


@contextmanager
def cluster_without_root(start_cluster, top: Path, hosts: int, kind: str = "namespaces") -> Iterator[LocalCluster]:
    """The first host has a GPU."""
    (top / "agent").mkdir(parents=True)
    Nvml(top / "driver", Device("GPU-1111", "A100", 40))
    settings = CALM | {"shared_folders": [str(top / "driver")], "run_as": "person" if kind == "accounts" else "agent"}
    made = start_cluster(masters=1, agents=hosts, slots=2, directory=top / "a, b", settings=settings, start_s=START_S)
    made._fork_server = None  # A fork would ignore the program that changes the account.
    try:
        for number in range(hosts):
            restart_without_root(made, f"h{number + 1}", kind)
        yield made
    finally:
        assert made.stop() == []


@pytest.fixture(scope="module")
def cluster(start_cluster, top) -> Iterator[LocalCluster]:
    with cluster_without_root(start_cluster, top, hosts=2) as made:
        yield made


@pytest.fixture
def own(start_cluster, top, tmp_path) -> Iterator[LocalCluster]:
    """A cluster whose agent the test may restart."""
    with cluster_without_root(start_cluster, top / tmp_path.name, hosts=1) as made:
        yield made


def restart_without_root(cluster: LocalCluster, host: str, kind: str = "namespaces", variables=()) -> None:
    driver = f"LD_LIBRARY_PATH={cluster.directory.parent}/driver"
    other_account.restart_agent(cluster, host, kind, [driver, *variables])


def directory_of(cluster: LocalCluster, host: str) -> Path:
    return Path(next(each.dir for each in cluster.processes if each.id == host))


@pytest.fixture(scope="module")
def tokens(cluster) -> dict[str, str]:
    with cluster.client() as shared:
        return {name: shared.add_user(name).token for name in ("ann", "bob")}


@pytest.fixture
def ann(cluster, tokens) -> Iterator[Client]:
    with Client(cluster.masters, token=tokens["ann"], ca=cluster.ca) as made:
        yield made


@pytest.fixture
def environment(environment, tokens, cluster, top) -> dict[str, str]:
    """`depalmactl` is Ann's."""
    (top / "token").write_text(tokens["ann"])
    return environment | {"DEPALMA_TOKEN_FILE": str(top / "token"), "DEPALMA_CA": cluster.ca}


def output_of(job: JobHandle) -> str:
    assert job.wait(100).state == "succeeded", (job.tasks()[0].error, job.logs(stream="stderr"))
    return job.logs().strip()


def shell(line: str) -> list[str]:
    return ["sh", "-ec", line]


def test_each_layer_is_fetched_once_for_all_hosts_images_and_users(ann, client, cluster, registry, layout, app):
    assert output_of(client.command(["id", "-un"], image=registry.push(layout, "debian"), on_host="h2")) == "agent"
    job = ann.command(["cat", "/app/data"], image=app, array=4, gang=4)
    assert job.wait(100).state == "succeeded"
    layers = registry.inspect(app)["Layers"]
    assert [registry.downloads()[layer] for layer in layers] == [1] * 4
    shells = list(directory_of(cluster, "h2").glob("images/roots/*/*/usr/bin/env"))
    assert (len(shells), len({path.stat().st_ino for path in shells})) == (2, 1)


LISTING = r"""
env -0; printf '\1'; cd /
find . -xdev -regextype egrep \( -regex './(\.depalma|dev|proc|sys|tmp|etc/(hosts|resolv.conf|passwd|group))' \
    -o -name zz_depalma.pth \) -prune -o -type f -printf '%p %m %s %Ts\n' -exec cksum {} + -o -printf '%p %y %m %l\n' \
    >/tmp/listing
grep -v "^\. " /tmp/listing | sort
"""


def test_files_and_variables_equal_those_under_umoci_and_crun(ann, layout, app, tmp_path):
    bundle = tmp_path / "bundle"
    run("umoci", "unpack", "--image", f"{layout.path}:app", bundle)
    expected = run_with_crun(bundle, args=["./start.sh", *shell(LISTING)]).stdout.strip()

    (our_variables, our_files), (variables, files) = (
        text.split("\0\1") for text in (output_of(ann.command(shell(LISTING), image=app)), expected)
    )
    assert len(files) > 100_000
    # Debian has set-gid directories, and Depalma drops that bit.
    assert set(our_files.splitlines()) ^ set(files.replace(" d 2775", " d 775").splitlines()) == set()
    of_any_task = ("DEPALMA_", "_THREADS", "PJRT_NPROC", "PYTHONUNBUFFERED", "_VISIBLE_DEVICES")
    ours = {each for each in our_variables.split("\0") if not any(part in each for part in of_any_task)}
    assert {each.removesuffix(":/.depalma/tools/bin") for each in ours} == set(variables.split("\0")) - {"TERM=xterm"}


def test_writes_to_the_image_are_counted_and_reach_no_later_task(ann, app, cluster):
    line = "cat /app/data; echo more >>/app/data; rm -r /app/old; mkdir ~/new; echo $COLOUR; yes | head -0"
    for _ in range(2):
        job = ann.command(shell(line), image=app, on_host="h1", env={"COLOUR": "blue"})
        assert (output_of(job), job.logs(stream="stderr")) == ("datablue", "")
    assert not list(directory_of(cluster, "h1").glob("people/ann/work/scratch/[0-9]*/task.root"))
    job = ann.command(shell("head -c 9M /dev/zero >/tmp/large; sleep 99"), image=app, scratch="1M")
    assert job.wait(60).tasks()[0].error_code == "scratch_limit"


@pytest.mark.parametrize("line", ["true", "export PYTHONPATH=/code/src:$PYTHONPATH", "export PYTHONPATH=/code"])
def test_the_project_comes_before_its_older_copy_in_the_image(ctl, ann, layout, registry, tmp_path, line):
    modules = "model.py", "src/lab.py"
    older = [member(f"code/{path}", b"def age(*_): return 'old'") for path in modules]
    start = member("start", f'#!/bin/sh\n{line}\nexec "$@"'.encode(), mode=0o755)
    layer = tar_of(start, member("usr/lib/python3/dist-packages/"), *older)
    layout.add(tmp_path.name, layer, base="debian", config=("env=PYTHONPATH=/code:/code/src", "entrypoint=/start"))
    image = registry.push(layout, tmp_path.name)
    for directory in ("src", "scripts", "variant"):
        (tmp_path / directory).mkdir()
    for path in modules:
        (tmp_path / path).write_text("def age(*_): return 'new'")
    (tmp_path / "variant/model.py").write_text("def age(): return 'variant'")
    program = "import lab, model; print(lab.age(), model.age())"
    (tmp_path / "scripts/train.py").write_text(program)

    def train(*words):
        done = ctl("run", "-q", "--image", image, "--project", ".", *words)
        return done.stdout + done.stderr

    assert train("--", "python3", "-c", program) == "new new\n"
    assert train("--entrypoint", "", "--", "python3", "scripts/train.py") == "new new\n"
    assert train('cd "$DEPALMA_SCRATCH"; PYTHONPATH=variant python3 scripts/train.py') == "new variant\n"
    for function, env in (("lab:age", {}), ("model:age", {"PYTHONPATH": "/code"})):
        job = ann.map(function, [None], image=image, project=str(tmp_path), env=env)
        assert (list(job.results(120)), job.view().warnings) == (["new"], ())


def test_a_silent_entry_point_that_skips_the_line_is_not_run_again(ctl, ann, layout, registry):
    layout.add("silent", base="debian", config=("entrypoint=true",))
    job = ann.job(
        int(ctl("submit", "-q", "--not-restartable", "--image", registry.push(layout, "silent"), ": ; :").stdout)
    )
    (task,) = job.wait(120).tasks()
    assert (task.exit_code, job.logs(stream="stderr"), len(task.attempts)) == (126, "", 1)


def test_the_command_line_has_project_data_files_and_progress(ctl, value, ann, app, registry, tmp_path):
    (tmp_path / "set").mkdir()
    (tmp_path / "set/a").write_text("of the data set")
    ann.add_data("numbers", tmp_path / "set")
    table = f'[project]\nname = "x"\ndependencies = ["not-installed"]\n[tool.depalma]\nimage = "{app}"\nproject = true'
    (tmp_path / "pyproject.toml").write_text(table)
    (tmp_path / "train.py").write_text(
        "import depalma, os, shutil\ndepalma.report(loss=0.5)\nshutil.copy('numbers/a', 'out')\n"
        "print(os.environ['STARTED'], open('out').read(), os.path.exists('given'))"
    )
    files = "--data", "numbers", "--input", "set/a=given", "--output", "out"
    done = ctl("run", *files, 'cd "$DEPALMA_SCRATCH"; python3 train.py')
    assert done.stdout == "yes of the data set True\n"
    assert value("show", "last")["progress"]["values"] == {"loss": 0.5}
    assert registry.inspect(app)["Digest"] in ctl("show", "last").stdout
    assert ctl("run", "--no-project", "--image", app).stdout == "/app\n"
    assert ctl("run", "--cwd", "/app/old", "--entrypoint", "/app/start.sh", "--", "ls").stdout == "b\n"
    assert "gcc: not found" in ctl("run", "--", "gcc", code=127).stderr
    assert ctl("run", "--", "depalmactl", "run", "--", "cat", "/app/data").stdout == "data", "a child has the image"


def test_the_packages_of_apt_come_before_the_lent_ones_except_for_cloudpickle(ann, layout, registry):
    """Debian's Python reads /usr/local/lib before the directory of apt. Debian 12's cloudpickle is too old."""
    places = "usr/local/lib/python3.11/dist-packages/", "usr/lib/python3/dist-packages/"
    of_apt = [member(f"{places[1]}{name}.py", b"print('of apt')") for name in ("urllib3", "cloudpickle")]
    layer = tar_of(*map(member, places), *of_apt)
    layout.add("apt", layer, base="debian")
    job = ann.command(["python3", "-c", "import urllib3, cloudpickle"], image=registry.push(layout, "apt"))
    assert job.wait(120).logs() == "of apt\n"


def test_a_copy_keeps_the_digest_and_plain_http_is_pinned(ann, ctl, cluster, registry, layout, tokens, tmp_path):
    moving = registry.push(layout, "bare", "--format=v2s2", name="moving")
    first = ann.command(["/only"], image=moving)
    ctl("cron", "add", "nightly", "@yearly", "--image", moving, "--", "/only")
    registry.push(layout, "debian", name="moving")
    assert output_of(ann.submit_like(first.id)) == output_of(first) == "hello from nothing"
    (tmp_path / "graph.yaml").write_text(
        f"jobs:\n  a:\n    command: [test, '!', -e, /usr/bin/gcc]\n    image: {moving}"
    )
    ctl("submit", "--wait", "-f", "graph.yaml")
    ctl("submit", "--dry-run", "--image", moving, "--", "true")
    posted = post_job(ann, {"kind": "command", "argv": ["true"], "image": {"reference": moving}})
    assert posted.wait(100).view().asked.image.digest == registry.inspect(moving)["Digest"]
    assert "has no image" in ctl("run", "--image", f"{moving}x", "--", "true", code=None).stderr


def post_job(client: Client, spec: object) -> JobHandle:
    return client.job(client._run(plain.send("POST", "/v1/jobs", spec))["id"])


@pytest.mark.parametrize("kind", ["docker-archive", "oci-archive", "oci"])
def test_an_archive_without_shell_or_python_commits_a_checkpoint(ann, layout, tmp_path, kind):
    zstd = ["--dest-compress-format=zstd"] if kind == "oci" else []
    layout.copy("bare", f"{kind}:{tmp_path}/saved", *zstd)
    job = ann.command(["/only", "depalmactl", "checkpoint"], image=tmp_path / "saved", entrypoint="", checkpoint="ckpt")
    output_of(job)
    assert job.tasks()[0].checkpoint.version >= 1


@pytest.mark.parametrize("is_function", [False, True])
def test_a_task_that_empties_its_shared_memory_keeps_the_path_of_its_checkpoint(ann, app, is_function):
    # The pattern is narrow, since the cluster of this test may have its own directories in /dev/shm.
    line = 'rm -rf /dev/shm/depalma-* || true; path=$DEPALMA_CHECKPOINT; mkdir -p "$path"; echo "$path" >"$path/path"'
    if is_function:
        job = ann.map("os:system", [line], image=app, checkpoint="ckpt")
    else:
        job = ann.command(shell(line), image=app, checkpoint="ckpt")
    output_of(job)
    assert (job.checkpoint() / "path").read_text() == f"/dev/shm/depalma-tasks/scratch/{job.id}_0/ckpt\n"


def test_a_command_without_a_checkpoint_has_no_read_only_links_in_its_shared_memory(ann, app):
    assert output_of(ann.command(shell("rm -rf /dev/shm/depalma-tasks"), image=app)) == ""


def test_a_private_image_is_only_its_users(ann, cluster, tokens, layout, top):
    layout.add("private", tar_of(member("secret", b"weights")), base="debian")
    with running_registry(top / "private", needs_login=True) as private:
        name = private.push(layout, "private")
        with pytest.raises(ConfigError, match="needs a login; try `docker login"):
            ann.command(["true"], image=name)
        private.write_login(top / "DOCKER_CONFIG/config.json")
        for host in ("h2", "h1"):
            job = ann.command(shell('cat /secret; echo "$DEPALMA_JOB_IMAGE"'), image=name, on_host=host)
            image = json.loads(output_of(job).removeprefix("weights"))
        assert {private.downloads()[layer] for layer in private.inspect(name)["Layers"]} == {1}

        with Client(cluster.masters, token=tokens["bob"], ca=cluster.ca) as bob:
            spec = {"kind": "command", "argv": ["cat", "/secret"], "image": image, "on_host": "h1"}
            with pytest.raises(Rejected, match="no blob"):
                post_job(bob, spec)
            for layer in image["platforms"][0]["layers"]:
                del layer["blob"]
            assert "needs a login" in post_job(bob, spec).wait(100).tasks()[0].error
            images = directory_of(cluster, "h1") / "images"
            looked = bob.command(shell(f"cd '{images}'; ls . roots; ! touch roots/bob/x"), on_host="h1")
            assert output_of(looked).split() == [".:", "roots", "roots:", "bob"]
    stored = b"".join(path.read_bytes() for path in directory_of(cluster, "m1").rglob("*") if path.is_file())
    assert name.encode() in stored
    assert not any(secret in stored for secret in (LOGIN[4:].encode(), base64.b64encode(LOGIN.encode())))


@pytest.mark.parametrize("options", [{}, {"isolate": True, "preload": ["json"]}], ids=["pooled", "isolated"])
def test_a_worker_runs_on_the_oldest_python(ann, app, tmp_path, options):
    (tmp_path / "steps.py").write_text(
        "import depalma, pathlib, sys\n"
        "def step(text):\n"
        "    pathlib.Path('ckpt/state').write_text(text)\n"
        "    depalma.report(loss=0.5)\n"
        "    depalma.checkpoint()\n"
        "    return sys.version_info[:2], depalma.should_stop()\n"
    )
    job = ann.map("steps:step", ["saved"], image=app, project=tmp_path, checkpoint="ckpt", **options)
    assert list(job.results(100)) == [((3, 11), False)]
    assert (job.checkpoint() / "state").read_text() == "saved"


@pytest.mark.parametrize("has_sandbox", [True, False])
def test_a_sealed_task_sees_of_its_host_only_what_it_reads(ann, client, has_sandbox, app, top):
    client = ann if has_sandbox else client
    with outside_directory() as outside:
        check_random_edits(client, outside, 4, image=app)
        assert output_of(client.command(shell(f"ls {outside}"), image=app, reads=outside)) == "value"
        assert client.command(["true"], image=app, reuse=True, cwd=str(outside)).wait(100).state == "failed"
    lists_shared_folder = shell(f"test -e {top}/driver")
    assert client.command(lists_shared_folder, image=app).wait(100).state == "succeeded"
    assert client.command(lists_shared_folder, image=app, reuse=True).wait(100).state == "failed"


def test_functions_run_with_the_python_of_the_image(ann, app, registry, layout):
    assert list(ann.map("os:getenv", ["COLOUR", "CLOUD_KEY"], image=app).results(100)) == ["red", None]
    assert list(ann.map("os:listdir", ["."], image=app, memory="1G", cwd="/app/old").results(100)) == [["b"]]
    lines = ["echo 1 >score", "mkdir /nfs", 'touch /tmp/part ~/.history "$DEPALMA_SCRATCH/score"']
    writing = ann.map("os:system", lines, image=app, cwd="/app/old")
    assert [status == 0 for status in writing.results(100)] == [False, False, True]
    assert "Read-only file system" in writing.logs(stream="stderr")
    large = ann.map("builtins:bytes", [4 * 10**6], image=app)
    assert list(large.results(100)) == [bytes(4 * 10**6)]
    with pytest.raises(JobFailed, match="has no working python3, which functions need"):
        list(ann.map(abs, [1], image=registry.push(layout, "bare")).results(100))
    layout.add("old", base="bare", config=("env=PYTHON_VERSION=3.9.2",))
    with pytest.raises(HostMismatch, match=r"has Python 3\.9"):
        ann.map(abs, [1], image=registry.push(layout, "old"))


@pytest.mark.parametrize("login", ["", "lab:sesame@"], ids=["open", "login"])
def test_packages_come_from_the_agents_index_or_from_none(start_cluster, top, app, tmp_path, login):
    with serving() as lab, cluster_without_root(start_cluster, top / tmp_path.name, hosts=1) as own:
        lab.wheel("extra")
        lab.files["extra/"] = b'<a href="/extra-1.0-py3-none-any.whl">x</a>'
        restart_without_root(own, "h1", variables=[f"UV_DEFAULT_INDEX={lab.url.replace('//', f'//{login}')}"])
        with own.client() as client:
            (task,) = client.command(["python3", "-c", "import extra"], image=app, packages=["extra"]).wait(100).tasks()
        assert task.state == ("failed" if login else "succeeded")
        assert ("the agent's UV_DEFAULT_INDEX cannot be used" in task.error) == bool(login)
        assert "sesame" not in task.error


def test_added_packages_are_installed_once_and_hold_nothing(ann, app, wait_until):
    with serving() as server:
        server.wheel("extra")
        server.is_open.clear()
        packages = [f"{server.url}/extra-1.0-py3-none-any.whl"]
        command = ["python3", "-c", "import extra; print(extra.VERSION)"]
        job = ann.command(command, image=app, packages=packages, on_host="h1", gpus=1)
        wait_until(
            lambda: job.view().verdict or output_of(job),
            lambda line: re.search(r"h1 is installing its image \(\d+%\)", line),
        )
        output_of(ann.command(["true"], on_host="h1", gpus=1))
        assert job.tasks()[0].attempt == 0
        server.is_open.set()
        assert output_of(job) == "1.0"
        assert job.view().warnings == ()
    assert output_of(ann.command(command, image=app, packages=packages, on_host="h2")) == "1.0"


@pytest.mark.parametrize(
    "submission",
    [
        "depalmactl run -q --cwd . -- true",
        'python3 -c \'import depalma; depalma.Client().command(["true"], cwd=".").wait(60)\'',
    ],
)
def test_a_task_cannot_share_a_directory_of_its_image(ann, app_with_client, submission):
    job = ann.command(shell(f"cd /etc; {submission}"), image=app_with_client, env=LENT)
    assert job.wait(100).state == "failed"
    assert "/etc is a directory of this task's image" in job.logs(stream="stderr")


@pytest.mark.parametrize(
    ("submission", "found"),
    [
        ('depalmactl run -q --with $MORE -- python3 -c "$SHOW"', "red extra more outer"),
        ("depalmactl run -q inline.py", "red extra more outer"),
        ('cd inner; depalmactl run -q --project . -- python3 -c "$SHOW"', "red extra within"),
        ('depalmactl run -q --no-project -- python3 -c "$SHOW"', "red extra"),
        ("depalmactl run -q --image '' -- sh -c 'echo ${COLOUR-host}'", "host"),
        ("depalmactl run --project inline.py -- true 2>&1 | grep -o 'give an empty image'", "give an empty image"),
        ("python3 submit.py 'dict(packages=[more]), {}'", "red extra more outer"),
        ("python3 submit.py '{}, dict(packages=[more])'", "red extra more outer"),
        ("cd inner; python3 ../submit.py 'dict(project=\".\"), {}'", "red extra within"),
    ],
)
def test_a_job_of_a_task_keeps_the_image_whatever_it_adds(ann, app_with_client, tmp_path, submission, found):
    show = (
        "import importlib.util, os, sys; sys.path.append(os.getcwd()); "
        "print(os.getenv('COLOUR'), *filter(importlib.util.find_spec, ['extra', 'more', 'outer', 'within']))"
    )
    with serving() as server:
        server.wheel("extra")
        server.wheel("more")
        extra, more = (f"{server.url}/{name}-1.0-py3-none-any.whl" for name in ("extra", "more"))
        (tmp_path / "inner").mkdir()
        (tmp_path / "inner" / "within.py").touch()
        (tmp_path / "outer.py").touch()
        (tmp_path / "inline.py").write_text(f'# /// script\n# dependencies = ["more @ {more}"]\n# ///\n{show}\n')
        (tmp_path / "submit.py").write_text(
            f"import depalma, sys\nmore = {more!r}\nof_client, of_job = eval(sys.argv[1])\n"
            "with depalma.Client(**of_client) as client:\n"
            f"    print(client.command(['python3', '-c', {show!r}], **of_job).wait(60).logs())\n"
        )
        variables = {"MORE": more, "SHOW": show}
        line = shell(f'cd "$DEPALMA_SCRATCH"; {submission}')
        job = ann.command(line, image=app_with_client, packages=[extra], project=tmp_path, env=variables)
        assert output_of(job) == found


def test_a_quiet_run_says_why_its_packages_cannot_be_added(ctl, app):
    with serving() as server:
        done = ctl("run", "-q", "--image", app, "--with", f"{server.url}/gone-1.0-py3-none-any.whl", "true", code=None)
    assert done.returncode != 0
    assert "cannot be added" in done.stderr


def test_the_hosts_driver_loads_inside(ann, app):
    code = "import ctypes, os; nvml = ctypes.CDLL('libnvidia-ml.so.1')\n"
    code += "print(nvml.nvmlInitWithFlags(0), os.environ['CUDA_VISIBLE_DEVICES'])"
    assert output_of(ann.command(["python3", "-c", code], image=app, gpus=1)) == "0 0"
    # Scripts and entry points often set the path without keeping what it had.
    command = ["env", "LD_LIBRARY_PATH=/opt/lib", "python3", "-c", code]
    assert output_of(ann.command(command, image=app, gpus=1)) == "0 0"


def test_ssh_has_the_tasks_home_although_the_image_lacks_it(ann, ctl, app, wait_until):
    job = ann.command(["sh", "-c", "echo ready; exec sleep 300"], image=app, env={"HOME": "/srv/ann"})
    wait_until(job.logs, timeout_s=120)
    assert ctl("ssh", str(job.id), "-F", os.devnull, "cd; pwd").stdout == "/srv/ann\n"
    job.cancel()


def test_exec_ssh_and_ports_reach_the_tasks_own_root(ann, ctl, app, wait_until):
    line = "echo mine >/app/new; exec python3 -m http.server -b 127.0.0.1 {port}"
    job = ann.command(shell(line), image=app, ports=["web"], max_files=200, terminal=True)
    port = wait_until(lambda: re.search(r"port (\d+)", job.logs()))[1]
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/new") as answer:
        assert answer.read() == b"mine\n"
    look = "echo $(cat new) $COLOUR $(ulimit -n) $STARTED"
    assert ctl("exec", str(job.id), "--", *shell(look)).stdout == "mine red 200 yes\n"
    assert ctl("ssh", str(job.id), "-F", os.devnull, look).stdout == "mine red 200 yes\n"
    job.cancel()


def test_slurms_steps_run_in_the_image_on_two_hosts(ctl, app):
    option = f"--container-image={app.replace('/', '#', 1)}"
    done = ctl("srun", "-N2", option, *shell("echo $DEPALMA_HOST $COLOUR $STARTED"))
    assert sorted(done.stdout.splitlines()) == ["h1 red", "h2 red"]
    ctl("sbatch", "--wait", option, "--wrap", f"srun {option} test -e /app/data && ! srun {option}2 true")


def test_a_warned_task_saves_and_goes_on_on_another_host(ann, client, app, wait_until):
    line = "cat $DEPALMA_CHECKPOINT/host && exit; trap 'echo $DEPALMA_HOST >$DEPALMA_CHECKPOINT/host; exit 0' USR1"
    line += "; echo ready; sleep 99 & wait"
    job = ann.command(shell(line), image=app, checkpoint="ckpt", signal="USR1")
    wait_until(job.logs)
    first = job.tasks()[0].host
    client.drain_host(first, deadline_s=0)
    try:
        assert output_of(job) == first != job.tasks()[0].host
    finally:
        client.undrain_host(first)


def test_a_signal_spares_a_script_of_the_image_that_has_only_an_exit_trap(ann, app, wait_until):
    program = "trap 'echo saved; exit 0' USR1; echo ready; sleep 99 & wait"
    job = ann.command(["bash", "-c", f"trap 'echo cleanup' EXIT; sh -c \"{program}\"; echo next"], image=app)
    wait_until(job.logs)
    ann.post(f"/v1/jobs/{job.id}/signal", {"signal": "USR1"})
    assert (output_of(job).split(), job.logs(stream="stderr")) == (["ready", "saved", "next", "cleanup"], "")


def test_nothing_outlives_a_lost_lease(ann, app, cluster, wait_until):
    job = ann.command(shell("sleep 991 & echo ready; sleep 991"), image=app, on_host="h2", survive_s=0)

    def sleepers() -> list[psutil.Process]:
        return living(psutil.Process().children(True), lambda each: each.cmdline() == ["sleep", "991"])

    processes = wait_until(sleepers, lambda found: len(found) == 2)
    cluster.pause("h2")
    try:
        wait_until(lambda: not any(each.is_running() for each in processes))
    finally:
        job.cancel()
        cluster.resume("h2")
    job.wait(100)  # Until then, a late heartbeat could draw the next task to the incarnation that is over.
    assert output_of(ann.command(["cat", "data"], image=app, on_host="h2")) == "data"


def test_an_agent_is_killed_in_mid_unpack(own, app, wait_until):
    work = directory_of(own, "h1") / "images/work"
    with own.client() as client:
        job = client.command(["python3", "-c", "import zoneinfo; print(open('data').read())"], image=app)
        wait_until(lambda: glob.glob(f"{work}/*/*.files/1?"))  # Only Debian's layer has so many files.
        own.kill("h1")
        assert list(work.iterdir())
        own.restart("h1", wait_s=START_S)
        assert output_of(job) == "data"
    assert not list(work.iterdir())


def test_a_host_without_user_namespaces_takes_no_such_job(own, ctl, registry, layout):
    restart_without_root(own, "h1", "landlock")
    there = {"DEPALMA_MASTERS": own.masters[0], "DEPALMA_TOKEN_FILE": own.token_file, "DEPALMA_CA": own.ca}
    ctl("submit", "--image", registry.push(layout, "bare"), env=there)
    assert "denies user namespaces" in ctl("why", "last", env=there).stdout
    assert "apparmor_restrict_unprivileged_userns=0" in ctl("doctor", code=None, env=there).stdout
    restart_without_root(own, "h1")
    ctl("wait", "last", env=there)


def test_an_image_runs_under_the_users_own_account(start_cluster, app):
    with (
        tempfile.TemporaryDirectory(dir="/var/tmp") as on_disk,  # This needs idmapped mounts.
        cluster_without_root(start_cluster, Path(on_disk, "top"), hosts=1, kind="accounts") as own,
        own.client() as shared,
        Client(own.masters, token=shared.add_user("ann").token, ca=own.ca) as ann,
    ):
        assert output_of(ann.command(shell("id -un >>data; cat data"), image=app)) == "dataann"


@contextmanager
def small_disk(path: Path) -> Iterator[Path]:
    path.mkdir()
    run("mount", "-t", "tmpfs", "-o", "size=300M", "tmpfs", path)
    try:
        yield path
    finally:
        run("umount", "--lazy", path)


def test_a_full_disk_fails_the_job_and_the_budget_evicts(start_cluster, registry, layout, app, tmp_path, wait_until):
    """This agent is root, which needs more than other accounts to enter an image from a sandbox."""
    options = {"masters": 1, "agents": 1, "settings": CALM | {"host_data_bytes": 50 << 20}, "start_s": START_S}
    with (
        small_disk(tmp_path / "disk") as disk,
        start_cluster(directory=disk / "cluster", **options) as own,
        own.client() as shared,
        Client(own.masters, token=shared.add_user("cay").token, ca=own.ca) as cay,
    ):
        run("fallocate", "-l", shutil.disk_usage(disk).free - (80 << 20), disk / "filler")
        assert "No space left" in cay.command(["true"], image=app).wait(100).tasks()[0].error
        wait_until(lambda: shutil.disk_usage(disk).free, lambda free: free > 70 << 20)
        (disk / "filler").unlink()
        assert output_of(cay.command(["cat", "data"], image=app)) == "data"

        images = directory_of(own, "h1") / "images"
        own.kill("h1", signal.SIGTERM)
        run("touch", "--date=1 hour ago", *(images / "ready").iterdir())
        own.restart("h1", wait_s=START_S)
        wait_until(lambda: not [*images.glob("layers/*"), *images.glob("roots/*/*")])
