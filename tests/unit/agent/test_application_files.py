"""Which of an image's files a task sees outside of the image's working directory, and what it says about them."""

import os
import shlex

import pytest

from depalma.agent.images.application_files import ApplicationFiles

ENTRIES = {"main.py", "model.pt", "results", "start"}


@pytest.fixture
def files_for(tmp_path, monkeypatch):
    for directory in ("app/results", "job"):
        (tmp_path / directory).mkdir(parents=True)
    for name in ("main.py", "model.pt", "results/old.csv"):
        (tmp_path / "app" / name).touch()
    (tmp_path / "app/start").write_text('#!/bin/sh\necho no results yet; load "model.pt"; exec "$@"')
    monkeypatch.chdir(tmp_path / "job")
    return lambda line, job="": ApplicationFiles(str(tmp_path / "app"), ["/bin"], shlex.split(line), job.split())


@pytest.mark.parametrize(
    ("line", "job", "linked"),
    [
        ("tool --saved-model model.pt", "", {"model.pt"}),
        ("tool --out=results/new.csv", "", {"results"}),
        ("python main.py", "", ENTRIES),
        ("python -m main", "", ENTRIES),
        ("uvicorn main:app", "", ENTRIES),
        ("conda run -n main", "", set()),
        ("./start", "", ENTRIES),
        ("./start", "ls results", {"model.pt"}),
        ("tool mine.csv", "", set()),
        ("sh -c 'cd /other; python main.py'", "", set()),
        ("sh -c 'cd /other; cd results'", "", set()),
        ("sh -c 'if [ $1 = get ]; then cd results; fi'", "", set()),
        ("sh -c 'get() { cd results; }'", "", set()),
        ("sh -c '[ $1 = get ] && cd results'", "", set()),
    ],
)
def test_a_named_entry_brings_links_and_the_task_says_what_it_sees(files_for, line, job, linked):
    files = files_for(line, job)
    files.link_here([])
    assert set(os.listdir()) == linked
    warning = "\n".join(files.warnings())
    assert ("sees the image's" if linked else "do not lead to the image's") in warning
    assert "model.pt" in warning


@pytest.mark.parametrize(
    ("line", "is_link"),
    [
        ("tar czf a.tgz log out/", False),
        ("find ./out -type f", False),
        ('mv "out" final', False),
        ("cp -r out a; ls", False),
        ("cp -r APP/out/* out/", False),
        ("rm -r out/; mkdir out", False),
        ("tar cf a.tar -C out .", True),
        ("rm -rf out", True),
        ("cp a out/", True),
        ("mv outer a", True),
        ("tar xf a; ls out", True),
        ("load best.pth.tar out", True),
        ("find out/", True),
    ],
)
def test_an_empty_directory_is_a_real_one_or_the_task_says_so(files_for, tmp_path, line, is_link):
    (tmp_path / "app/out/logs").mkdir(parents=True)
    (tmp_path / "app/out/.gitkeep").touch()
    files = files_for(f"sh -c 'tool --to out; {line}'".replace("APP", f"{tmp_path}/app"))
    files.link_here([])
    assert (os.path.islink("out"), os.path.isdir("out/logs")) == (is_link, True)
    assert ("miss their files: out" if is_link else "directories are new") in "".join(files.warnings())


@pytest.mark.parametrize(
    ("job", "is_link"),
    [("sh mine.sh", False), ("env APP/.venv/bin/python", False), ("env APP/main.py", True), ("mine.csv", True)],
)
def test_behind_a_wrapper_only_the_images_code_needs_a_link_to_an_empty_directory(files_for, tmp_path, job, is_link):
    (tmp_path / "app/out").mkdir()
    (tmp_path / "app/start").write_text('#!/bin/sh\nmkdir -p out/logs; exec "$@"')
    files_for(f"sh {tmp_path}/app/start", job.replace("APP", f"{tmp_path}/app")).link_here([])
    assert (os.path.islink("out"), os.path.isdir("out")) == (is_link, True)


def test_the_missing_file_that_the_job_names_is_reported_first(files_for):
    (warning,) = files_for("tini --", "ls model.pt").warnings()
    assert "do not lead to the image's model.pt, main.py" in warning


@pytest.mark.parametrize("before", ["--config", "--export-weights", "--input=a", "--output=a", "--save;", "--save\n"])
def test_only_programs_get_another_path_whatever_comes_before(files_for, tmp_path, before):
    line = f"tool {before} model.pt {before} main.py"
    expected = line.replace("main.py", f"{tmp_path}/app/main.py")
    assert files_for(line).words == expected.split()
    assert files_for(f"sh -c '{line}'").words[-1] == expected
    assert "takes main.py from the image" in files_for(line).warnings()[-1]


def test_the_jobs_outputs_and_directories_cover_the_images(files_for):
    os.mkdir("results")
    files = files_for("python main.py model.pt results/old.csv")
    files.link_here(["./model.pt"])
    assert set(filter(os.path.islink, os.listdir())) == {"main.py", "start"}
    assert "do not lead to the image's model.pt, results/old.csv" in files.warnings()[-1]


@pytest.mark.parametrize(
    ("line", "linked"),
    [("sh -c", set()), ("python", set()), ("launcher", set()), ("./start", {"model.pt"}), ("python main.py", ENTRIES)],
)
@pytest.mark.parametrize("job", ["-W ignore mine.py --out results", "main.py model.pt", "sort"])
def test_the_paths_of_the_job_bring_no_links(files_for, tmp_path, line, job, linked):
    (tmp_path / "job/mine.py").touch()
    files_for(line, job).link_here([])
    assert set(filter(os.path.islink, os.listdir())) == linked


DISPATCHER = 'case $1 in train) python main.py;; "sort"|test) python main.py;; *) exec "$@"; esac'


@pytest.mark.parametrize(
    ("script", "line", "job", "has_all"),
    [
        ('exec conda run -n base "$@"', "./start", "ls", False),
        ('exec bash -c "$*"', "sh start", "activated-tool", False),
        ("A=1", """sh -c '. ./start && exec "$@"' --""", "ls", False),
        ("", "./main.py", "ls", False),
        ("", "./main.py", "mine.csv", True),
        ("", "python model.pt", "mine.csv", True),
        ("", "python -um main", "ls", True),
        ("", "python -c 'import main'", "", True),
        ('exec "$@"', "./start python main.py", "ls", True),
        ('exec python main.py "$@"', "./start", "sort", True),
        ('echo "with $@"; exec python main.py "$@"', "./start", "sort", True),
        ('case $1 in sh) exec "$@";; *) python main.py "$@";; esac', "./start", "sort", True),
        ('here=$(cd .; pwd); python model.pt "$@"', "./start", "mine.csv", True),
        ("", """sh -c 'python main.py && exec "$@"' --""", "ls", False),
        ('tool "$1"', "./start", "mine.csv", True),
        *((DISPATCHER, "./start", job, job != "ls") for job in ("train", "test", "sort", "ls")),
    ],
)
def test_an_application_gets_its_neighbours_and_a_wrapper_does_not(files_for, tmp_path, script, line, job, has_all):
    (tmp_path / "app/start").write_text(f"#!/bin/sh\n{script}")
    files = files_for(line, job)
    files.link_here([])
    assert os.path.islink("results") == has_all
    assert any("do not lead" in warning for warning in files.warnings()) != has_all


def test_a_script_that_leaves_the_jobs_files_says_so_and_keeps_its_results(files_for, tmp_path):
    (tmp_path / "app/start").write_text('#!/bin/sh\ncd /app; exec "$@"')
    files = files_for("./start", "ls")
    assert files.may_be_written
    assert files.warnings()[-1].endswith(f"miss the job's files in {tmp_path}/job")


def test_the_script_of_a_shell_needs_no_ending(files_for, tmp_path):
    assert files_for("sh start").words == ["sh", f"{tmp_path}/app/start"]


@pytest.mark.parametrize("line", ["APP/start", "tini -- APP/start", """sh -c 'APP/start "$@"' --"""])
def test_an_entry_point_at_its_absolute_path_is_not_missed(files_for, tmp_path, line):
    (tmp_path / "app/start").write_text('#!/bin/sh\nexec "$@"')
    line = line.replace("APP", f"{tmp_path}/app")
    assert files_for(line, "ls").warnings()[0].endswith("the image's main.py, model.pt, results")
    assert "the image's start, " in files_for(line, "cat start").warnings()[0]


@pytest.mark.parametrize("line", ["sh -c 'cd results && ls'", "sh -c 'true; pushd \"./results\"'", "APP/start"])
def test_the_directory_of_the_first_cd_is_linked(files_for, tmp_path, line):
    (tmp_path / "app/start").write_text('#!/bin/sh\nif true; then awk "{ print }"; fi\ncd results\nexec "$@"')
    files_for(line.replace("APP", f"{tmp_path}/app")).link_here([])
    assert os.listdir("results") == ["old.csv"]


@pytest.mark.parametrize(
    ("line", "is_warned"),
    [
        ("./start", False),
        ("tini --", False),
        ("bash -c", False),
        ("./tool.sh", True),
        ("sh tool.sh", True),
        ("python main.py", True),
        ("ls", True),
        ("env A=b ls", True),
        ("conda run -n lab", False),
        ("tini -- ./start", False),
        ("sh -c 'ls \"$@\"' --", True),
        ("sh -c 'set -e; A=b exec gosu app \"$@\"' --", False),
        ("sh -c 'exec unknown \"$@\"' --", True),
        ('sh -c \'case $1 in a) ls "$@";; *) "$@";; esac\' --', True),
        ('sh -c \'for a in "$@"; do :; done; [ -z "$*" ] || exec "$@"\' --', False),
        ("sh -c 'ARGS=\"$@\"; ls $ARGS' --", True),
        ('sh -c \'set -- ls "$@"; exec "$@"\' --', True),
        ("conda run -n lab unknown", True),
        ("conda run -n lab --no-capture-output unknown", True),
        ("conda run --no-capture-output --name lab", False),
        ("uv run unknown", True),
        ("uv run --frozen", False),
        ("uv run -- unknown", True),
        ("conda run --no-capture-output -n lab bash -c", False),
    ],
)
def test_a_script_that_is_only_an_argument_is_warned_of(files_for, tmp_path, line, is_warned):
    (tmp_path / "app/tool.sh").write_text('#!/bin/sh\necho "got $*"')
    (tmp_path / "job/job.sh").write_text("#!/bin/sh\n")
    (tmp_path / "job/job.sh").chmod(0o755)
    assert ("may not run its argument ./job.sh" in "".join(files_for(line, "./job.sh").warnings())) == is_warned


@pytest.mark.parametrize(("line", "job", "is_told"), [("python main.py", "", True), ("./start", "true", False)])
def test_an_application_is_told_that_it_may_miss_what_is_written_beside_its_links(files_for, line, job, is_told):
    files = files_for(line, job)
    files.link_here(())
    assert ("by an import or __file__" in "".join(files.warnings())) == is_told


def test_the_messages_of_a_compiled_program_are_no_calls(files_for, tmp_path):
    (tmp_path / "app/dumb-init").write_bytes(b'\x7fELF\0Unable to chdir("/")\0')
    assert "may change its directory" not in "".join(files_for(f"{tmp_path}/app/dumb-init --", "true").warnings())


@pytest.mark.parametrize("call", ["os.chdir(os.path.dirname(__file__))", "print('chdir')"])
def test_a_program_that_changes_its_directory_may_write_into_the_images(files_for, tmp_path, call):
    (tmp_path / "app/main.py").write_text(f"import os\n{call}")
    files = files_for(f"python {tmp_path}/app/main.py")
    assert files.may_be_written == ("may change its directory" in "".join(files.warnings())) == call.startswith("os")


@pytest.mark.parametrize(
    ("line", "profile", "is_warned"),
    [
        ("/bin/bash -lc", "cd /app", True),
        ("bash --login -c", "cd /app", True),
        ("env -C /app", "", True),
        ("bash -lc", "# cd /app", False),
        ("bash -c", "cd /app", False),
    ],
)
@pytest.mark.parametrize("file", [".profile", "profile", "profile.d/app.sh"])
def test_an_option_that_changes_the_directory_is_warned_of(
    files_for, tmp_path, monkeypatch, file, line, profile, is_warned
):
    monkeypatch.setattr("depalma.agent.images.shell_code._ETC", str(tmp_path))
    (tmp_path / "profile.d").mkdir()
    (tmp_path / file).write_text(profile)
    warnings = files_for(line, "cat model.pt").warnings(variables={"HOME": str(tmp_path)})
    assert any("may change its directory" in warning for warning in warnings) == is_warned


def test_a_cd_in_the_file_of_bash_env_is_warned_of(files_for, tmp_path):
    (tmp_path / "rc").write_text("cd /app")
    warnings = files_for("bash -c", "cat model.pt").warnings(variables={"BASH_ENV": str(tmp_path / "rc")})
    assert any("may change its directory" in warning for warning in warnings)
