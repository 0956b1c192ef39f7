"""Which variant of a platform a job gets from a lock of pixi 0.71 or newer.

A script plays pixi, because the release that CI can install is older. It answers as the source of 0.77 does: a lock
calls a platform with requirements `p1`, the commands know it only by its name in the manifest, and a name without
packages gives an empty list.
"""

from __future__ import annotations

import json
import os
import sys
from pathlib import Path

import pytest

from depalma.client.project.cache import Resolution, cache_entry
from depalma.client.project.request import ProjectError, request_of
from depalma.client.project.resolving import resolve
from depalma.model.software.environments import Platform
from tests.support.user_projects import write

PIXI = """
import json, sys
words, platforms = sys.argv[1:], json.load(open("answers.json"))
if words == ["workspace", "platform", "list", "--json"]:
    current = {"name": "current", "subdir": "linux-64", "virtual_packages": [], "environments": [], "is_current": True}
    print(json.dumps({"current_subdir": "linux-64", "platforms": [current, *platforms]}))
else:
    assert words[0] == "list" and "--locked" in words
    urls = [one["url"] for one in platforms if f"--platform={one['name']}" in words and one["url"]]
    record = {"name": "torch", "version": "2", "kind": "conda", "sha256": "a" * 64, "depends": []}
    print(json.dumps([record | {"url": url} for url in urls]))
"""


def variant(name: str, *requirements: str, subdir: str = "linux-64", environment: str = "default") -> dict:
    url = f"https://channel.invalid/{subdir}/torch-2-{name}.conda"
    return {"name": name, "subdir": subdir, "virtual_packages": requirements, "environments": [environment], "url": url}


PLAIN, CUDA = variant("linux-64"), variant("with-cuda", "cuda=12")


@pytest.fixture(autouse=True)
def root(tmp_path, monkeypatch) -> Path:
    write(tmp_path, {"bin/pixi": f'#!/bin/sh\nexec "{sys.executable}" "$0.py" "$@"\n', "bin/pixi.py": PIXI})
    (tmp_path / "bin/pixi").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}/bin:{os.environ['PATH']}")
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.chdir(write(tmp_path / "lab", {"pixi.toml": "[workspace]"}))
    return Path.cwd()


def lock(*variants: dict) -> None:
    platforms, environments = [], {}
    for number, one in enumerate(variants, 1):
        key = f"p{number}" if one["virtual_packages"] else one["subdir"]
        platforms.append({"name": key} | ({"subdir": one["subdir"]} if one["virtual_packages"] else {}))
        environments.setdefault(one["environments"][0], {"packages": {}})["packages"][key] = [{"conda": one["url"]}]
    text = json.dumps({"version": 7, "platforms": platforms, "environments": environments})
    write(Path.cwd(), {"pixi.lock": text, "answers.json": json.dumps(variants)})


def resolved() -> Resolution:
    with cache_entry(request_of(".")) as entry:
        return resolve(request_of("."), entry, [Platform("x86_64", "glibc 2.36"), Platform("x86_64", "glibc 2.31")])


def urls(resolution: Resolution) -> list[str]:
    return [package.url for package in resolution.environment.conda["linux-64"]]


@pytest.mark.parametrize("others", [[], [variant("for-windows", "cuda=12", subdir="win-64")]])
def test_the_only_variant_may_have_requirements(others):
    lock(*others, CUDA)
    resolution = resolved()
    assert (urls(resolution), resolution.warnings) == ([CUDA["url"]], [])


@pytest.mark.parametrize("variants", [(CUDA, PLAIN), (PLAIN, CUDA)])
def test_of_several_variants_the_first_is_taken(variants):
    lock(*variants)
    resolution = resolved()
    assert urls(resolution) == [variants[0]["url"]]
    assert not resolution.warnings


def test_a_variant_is_passed_over_if_the_glibc_of_a_host_is_too_old():
    lock(variant("laptop", "glibc=2.35"), CUDA)
    assert urls(resolved()) == [CUDA["url"]]


def test_each_environment_has_its_own_variants(root, monkeypatch):
    lock(variant("with-cuda", "cuda=12", environment="gpu"), PLAIN)
    assert urls(resolved()) == [PLAIN["url"]]
    monkeypatch.setenv("PIXI_PROJECT_ROOT", str(root))
    monkeypatch.setenv("PIXI_ENVIRONMENT_NAME", "gpu")
    assert urls(resolved()) == [CUDA["url"]]


@pytest.mark.parametrize("url", ["", PLAIN["url"]])
def test_packages_that_are_not_those_of_the_lock_are_refused(url, root):
    lock(CUDA)
    write(root, {"answers.json": json.dumps([CUDA | {"url": url}])})
    with pytest.raises(ProjectError, match="pixi lists other packages for with-cuda than the lock has"):
        resolved()


@pytest.mark.parametrize("features", ["['gpu']", "{features = ['gpu']}"])
@pytest.mark.parametrize("table", ["", "feature.gpu.", "feature.gpu.target.linux.", "feature.unused."])
def test_the_variables_of_the_features_in_use_are_set(root, table, features):
    write(root, {"pixi.toml": f"[environments]\ndefault = {features}\n[{table}activation.env]\nPRECISION = 'double'"})
    lock(PLAIN)
    assert resolved().environment.variables == ({} if "unused" in table else {"PRECISION": "double"})


@pytest.mark.parametrize("activation", ["scripts = ['setup.sh']", "env.DATA = '$PIXI_PROJECT_ROOT/data'"])
def test_an_activation_that_needs_a_shell_is_refused(root, activation):
    lock(PLAIN)
    write(root, {"pixi.toml": f"[target.win-64.activation]\n{activation}"})
    resolved()
    write(root, {"pixi.toml": f"[activation]\n{activation}"})
    with pytest.raises(ProjectError, match=r"(?s)\[activation\].*--env"):
        resolved()
