"""Which files go into the snapshot of a project."""

from __future__ import annotations

import os
import random
import re
import stat
from pathlib import Path

import pytest

from depalma.client.project.project_snapshot import GitFacts, ProjectSnapshot, git_facts, left_out_line
from depalma.client.project.request import ProjectError
from depalma.errors import DepalmaError
from tests.support.user_projects import commit_all, git, write


def sent(root: Path) -> set[str]:
    return {found.name for found in ProjectSnapshot(root).files if not stat.S_ISDIR(found.status.st_mode)}


def test_node_modules_that_are_asked_for_come_whole_but_without_secrets(tmp_path):
    names = ["dist/index.js", "credentials.js", "node_modules/b/index.js", "build/a.node"]
    needed = {f"web/node_modules/a/{name}": "" for name in names}
    rules = {".gitignore": "dist", ".depalmaignore": "!web/node_modules/", "web/node_modules/a/.gitignore": "build"}
    write(tmp_path, needed | rules | {"web/node_modules/a/.env": "", "web/dist/a.js": "", "web/credentials.js": ""})
    assert sent(tmp_path) == {*needed, *rules}


def test_gitignore_files_leave_out_what_git_does(tmp_path):
    chance = random.Random(1)
    directories = ["", "a/", "b/", "a/a/", "a/b/", "a/b/a/", "b/c d/"]
    write(tmp_path, {directory + name: "" for directory in directories for name in ("x.py", "y1.log", "#z", "é")})
    git(tmp_path, "init")
    parts = ["a", "a", "b", "c d", "*", "**", "*.py", "*.l[a-o]g", "x.??", "\\#z", "é", "[!a]*", "y[[:digit:]].*"]

    def pattern() -> str:
        body = "/".join(chance.choices(parts, k=chance.choice([1, 1, 2, 3])))
        return chance.choice(["", "", "!"]) + chance.choice(["", "/"]) + body + chance.choice(["", "", "/", " "])

    for _ in range(150):
        files = {name: "\n".join(pattern() for _ in range(4)) for name in (".gitignore", "a/.gitignore")}
        write(tmp_path, files)
        assert sent(tmp_path) == set(git(tmp_path, "ls-files", "-zo", "--exclude-standard").split("\0")[:-1]), files


def test_secrets_and_environments_stay_at_home(tmp_path):
    secrets = [".env", "conf/Server.PEM", "credentials.json", "secrets/db.yaml"]
    kept = {".env.example", "secrets.py", "tokenizer.json", "env/grid.py", ".project-root"}
    write(tmp_path, dict.fromkeys([*secrets, *kept, ".ssh/config", "py12/pyvenv.cfg", "a/__pycache__/b.pyc"], ""))

    assert sent(tmp_path) == kept
    assert set(ProjectSnapshot(tmp_path).secrets) == {*secrets, ".ssh"}


@pytest.mark.parametrize("name", [".env", "conf/a [1]*.pem", ".ssh/config", "requirements/gpu.txt"])
@pytest.mark.parametrize("choice", ["to send it", "to leave it out"])
def test_either_line_that_is_named_settles_a_secret(tmp_path, name, choice):
    write(tmp_path, {name: "-i https://ann:secret@lab.example/", "requirements.txt": "-i https://ann:${TOKEN}@lab/"})
    with pytest.raises(ProjectError, match=r"\.depalmaignore") as caught:
        ProjectSnapshot(tmp_path).require_choices()

    (line,) = re.findall(rf"{choice}: (.*?)(?:    |$)", str(caught.value))
    ProjectSnapshot(write(tmp_path, {".depalmaignore": line})).require_choices()
    assert (name in sent(tmp_path)) == (choice == "to send it")


def test_logins_in_any_list_of_packages_look_secret_and_samples_do_not(tmp_path):
    secrets = {
        "Pipfile": 'url = "https://ann:secret@lab/"',
        "pixi.toml": 'extra-index-urls = ["https://ann:secret@lab/"]',
        "pdm.toml": 'password = "secret"',
        "requirements-dev.txt": "git+https://secret@lab/tool",
    } | dict.fromkeys(["hf_token.txt", ".env-prod", ".env_local"], "")
    harmless = {"requirements.txt": "git+ssh://git@lab/tool\ngit+https://lab/other@v1\n-i https://${TOKEN}@lab/"}
    harmless |= dict.fromkeys([".env.sample", ".env.template", "id_rsa.pub"], "")
    assert set(ProjectSnapshot(write(tmp_path, secrets | harmless)).secrets) == secrets.keys()


def test_gitignore_lists_a_secret_as_ignored(tmp_path):
    ProjectSnapshot(write(tmp_path, {".env": "", "keys/a.pem": "", ".gitignore": ".env\nkeys"})).require_choices()


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_depalmaignore_has_the_last_word(encoding, tmp_path):
    write(tmp_path, dict.fromkeys([".env", "a.bin", "b.bin", "Bücher/a"], ""))
    rules = {".gitignore": "*.bin\r\n.*ignore\r\n", ".depalmaignore": "!.env\r\n!a.bin\r\nBücher/\r\n"}
    write(tmp_path, {name: text.encode(encoding) for name, text in rules.items()})
    assert sent(tmp_path) == {".env", "a.bin"}


def test_a_depalmaignore_whose_patterns_could_not_match_is_refused(tmp_path):
    write(tmp_path, {"Bücher/a": "", ".depalmaignore": "Bücher/\n".encode("latin-1")})
    with pytest.raises(DepalmaError, match=r"depalmaignore: not UTF-8.*save it as UTF-8"):
        sent(tmp_path)


def test_the_repository_around_a_project_counts_unless_it_ignores_the_project(tmp_path):
    write(tmp_path, {".gitignore": "/lab/a\n", ".git/info/exclude": "b", "lab/a": "", "lab/b": "", "lab/c": ""})
    assert sent(tmp_path / "lab") == {"c"}
    write(tmp_path, {".gitignore": "*"})
    assert sent(tmp_path / "lab") == {"a", "b", "c"}


def test_a_forgotten_data_set_is_refused_by_name(tmp_path):
    write(tmp_path, {"train.py": "", "images/all.tar": ""})
    os.truncate(tmp_path / "images/all.tar", 40 << 30)
    with pytest.raises(ProjectError, match=r"(?s)too large.*40(\.0)? GiB  images/.*\.depalmaignore.*data add"):
        ProjectSnapshot(tmp_path)


def test_git_tells_the_commit_and_whether_there_are_changes(tmp_path):
    assert git_facts(write(tmp_path, {"a": ""})) == GitFacts()
    commit = commit_all(tmp_path)
    assert git_facts(tmp_path) == GitFacts(commit, is_dirty=False)
    assert git_facts(write(tmp_path, {"new.py": ""})) == GitFacts(commit, is_dirty=True)


def test_fetched_code_is_no_part_of_the_project_or_the_commit_around_it(tmp_path):
    commit_all(write(tmp_path, {"a": ""}))
    fetched = write(tmp_path / "code-7", {"a": "old", "pylock.depalma.toml": ""})

    assert git_facts(fetched) == GitFacts()
    assert sent(tmp_path) == {"a"}
    assert "code-7/" in left_out_line([ProjectSnapshot(tmp_path)])


def test_one_line_names_what_is_left_out_apart_from_caches(tmp_path):
    caches = ["venv/pyvenv.cfg", "a/__pycache__/b.pyc", ".mypy_cache/a", ".cache/a"]
    write(tmp_path, {".gitignore": "venv\n.cache\n/data/\n.env\n*.log\nlocal.*"} | dict.fromkeys(caches, ""))
    assert left_out_line([ProjectSnapshot(tmp_path)]) == ""

    missed = ["data/a", ".env", "node_modules/a", "conf/local.yaml", *(f"{n}.log" for n in range(30))]
    write(tmp_path, dict.fromkeys(missed, ""))

    named = "*.log, .env, data/, node_modules/, conf/local.yaml"
    assert left_out_line([ProjectSnapshot(tmp_path)]).startswith(f"left out: {named}. To send one")
