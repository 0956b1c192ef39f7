"""Addresses on the Hugging Face Hub, the check of stored revisions, and the cache that a task gets."""

from __future__ import annotations

import hashlib
import random
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest
from msgspec.structs import replace

from depalma.agent.hub import cache as hub_cache
from depalma.client.hub.sending import NotOnHub, Revision, part_of
from depalma.common.files import hub_listing
from depalma.common.files.hub_listing import ListedFile
from depalma.master.state.handlers.validation import name_problem, spec_problem
from depalma.model.data.hub import HubPin, readings_of, repository_of
from depalma.model.data.path_claims import HUB_CACHE
from depalma.model.jobs import DataVersion, JobSpec, Payload

PIN = HubPin("a" * 40, "b" * 64)
PINNED = DataVersion("hf://org/name", tree=Payload(digest="c" * 64), hub=PIN)
LISTING = hub_listing.encode(
    [
        ListedFile("config.json", 6, "ce013625030ba8dba906f756967f9e9ca394464a"),  # from `git hash-object`
        ListedFile("large/weights", 3, hashlib.sha256(b"123").hexdigest()),
    ]
)


def job_with(*data: DataVersion) -> JobSpec:
    return JobSpec(kind="command", argv=("true",), data=data)


@pytest.mark.parametrize(
    ("address", "parts"),
    [
        ("hf://Qwen/Qwen2.5-0.5B", ("model", "Qwen/Qwen2.5-0.5B", "main")),
        ("hf://gpt2@v1.0", ("model", "gpt2", "v1.0")),
        ("hf://datasets/squad", ("dataset", "squad", "main")),
        ("hf://datasets/org/name@refs/pr/3", ("dataset", "org/name", "refs/pr/3")),
    ],
)
def test_addresses(address, parts):
    assert repository_of(address) == parts


@pytest.mark.parametrize(
    ("address", "readings"),
    [
        ("hf://a/b", [("a/b", "main", "")]),
        ("hf://a/b/onnx/x@2.json", [("a/b", "main", "onnx/x@2.json")]),
        ("hf://datasets/a/b/en/", [("a/b", "main", "en/")]),
        ("hf://gpt2@main/*.json", [("gpt2", "main", "*.json")]),
        ("hf://a/b@refs/pr/3", [("a/b", "refs/pr/3", "")]),
        ("hf://datasets/a/b@refs/convert/parquet/**", [("a/b", "refs/convert/parquet", "**")]),
        ("hf://a/b@release%2Fv1/*", [("a/b", "release/v1", "*")]),
        ("hf://a/b@x/y/z", [("a/b", "x", "y/z"), ("a/b", "x/y", "z"), ("a/b", "x/y/z", "")]),
    ],
)
def test_addresses_with_patterns(address, readings):
    assert [(one.id, one.revision, pattern) for one, pattern in readings_of(address)] == readings


@pytest.mark.parametrize("ending", ["/", "//x", "/../x", "/./x", "/x\n", "@/x", "@v1/", "@../x", "/" + "x" * 201])
def test_a_malformed_pattern_is_refused(ending):
    with pytest.raises(ValueError, match="allowed: hf://ORG/NAME"):
        readings_of(f"hf://a/b{ending}")


WHOLE = Revision(
    "a" * 40, False, [ListedFile(name, 1, "0" * 40) for name in ("a.json", "en/b.json", "en/x=1/c", "end")]
)


@pytest.mark.parametrize(
    ("pattern", "names"),
    [
        ("*.json", "a.json"),
        ("**/*.json", "a.json en/b.json"),
        ("en", "en/b.json en/x=1/c"),
        ("en*/", "en/b.json en/x=1/c"),
        ("e[mn]/x?1", "en/x=1/c"),
    ],
)
def test_a_pattern_selects_files_and_directories(pattern, names):
    part = part_of(WHOLE, "main", pattern)
    assert [file.name for file in part.files] == names.split()
    assert part.pin.listing != Revision(WHOLE.commit, False, part.files).pin.listing != WHOLE.pin.listing


def test_a_pattern_for_all_files_shares_the_copy_of_the_whole():
    assert part_of(WHOLE, "main", "**").pin.listing == WHOLE.pin.listing


@pytest.mark.parametrize(
    ("pattern", "hint"),
    [("A.json", "has a.json, en/, end"), ("b.json", "'**/b.json' also looks"), ("en/x", "write '?'"), ("end/", "has")],
)
def test_a_pattern_without_files_is_refused_with_its_cause(pattern, hint):
    with pytest.raises(NotOnHub, match="no file of the revision v1 matches") as caught:
        part_of(WHOLE, "v1", pattern)
    assert hint in str(caught.value)


def part(pattern: str, commit: str = PIN.commit) -> DataVersion:
    return replace(PINNED, name=f"{PINNED.name}/{pattern}", hub=replace(PIN, pattern=pattern, commit=commit))


def test_parts_are_accepted_and_a_stored_branch_with_a_slash_stays_whole():
    assert spec_problem(job_with(PINNED, part("onnx"), part("onnx/*"))) is None
    stored = replace(PINNED, name="hf://a/b@release/v1")
    assert stored.repository.revision == "release/v1"


@pytest.mark.parametrize(
    ("data", "words"),
    [
        ([replace(part("*.bin"), name="hf://org/name/*.json")], "hf://ORG/NAME"),
        ([replace(part("*.bin"), name="hf://org/name")], "hf://ORG/NAME"),
        ([replace(part("*.bin"), hub=PIN)], "hf://ORG/NAME"),
        ([DataVersion("hf://org/name/*.bin")], "has to be fetched by your machine"),
        ([part("*.bin"), part("*.json", "d" * 40)], "different commits"),
    ],
)
def test_a_part_that_is_not_what_its_address_says_is_refused(data, words):
    assert words in str(spec_problem(job_with(*data)))


def test_accepted_addresses_give_safe_paths_and_valid_names():
    chance, accepted = random.Random(1), 0
    pieces = ["a", "B_", "x" * 50, "/", "/", "@", ".", "..", "-", "datasets/", "\n", "\0", "ä"]
    for _ in range(5000):
        with suppress(ValueError):
            repository = repository_of("hf://" + "".join(chance.choices(pieces, k=chance.randrange(8))))
            path = f"{repository.id}/{repository.revision}"
            assert path.isprintable()
            assert {"", ".", ".."}.isdisjoint(path.split("/"))
            assert name_problem("name", repository.data_set_name(PIN)) is None
            accepted += 1
    assert accepted > 100


def test_a_pinned_job_needs_new_masters_and_hosts():
    assert spec_problem(job_with(PINNED)) is None


@pytest.mark.parametrize(
    "changes",
    [{"hub": None}, {"tree": None}, {"name": "plain"}, {"name": "hf://a/b@.."}, {"hub": replace(PIN, commit="..")}],
)
def test_a_bad_pin_is_refused(changes):
    assert spec_problem(job_with(replace(PINNED, **changes))).code == "bad_field"


@pytest.mark.parametrize(
    ("change", "difference"),
    [
        (lambda files: None, ""),
        (lambda files: (files / "config.json").write_text("hullo\n"), "'config.json' has other contents"),
        (lambda files: (files / "large/weights").write_text("124"), "'large/weights' has other contents"),
        (lambda files: (files / "config.json").unlink(), "'config.json' is missing"),
        (lambda files: (files / "adapter.json").touch(), "'files/adapter.json' was added"),
        (lambda files: (files / "more").symlink_to("large"), "'files/more' is a link"),
        (lambda files: (files / "../listing.json").write_text("[]"), "it has another list of files"),
    ],
)
def test_each_change_of_a_stored_revision_is_found(tmp_path, change: Callable[[Path], object], difference):
    (tmp_path / "files/large").mkdir(parents=True)
    (tmp_path / "files/large/weights").write_text("123")
    (tmp_path / "files/config.json").write_text("hello\n")
    (tmp_path / "listing.json").write_bytes(LISTING)
    change(tmp_path / "files")
    assert hub_listing.difference(tmp_path, hashlib.sha256(LISTING).hexdigest()) == difference


def test_a_cache_holds_several_revisions_of_a_repository(tmp_path):
    commits = {"v1": "old", "main": "new", "refs/pr/1": "old"}
    (tmp_path / "listing.json").write_bytes(LISTING)
    files = [
        hub_cache.HubFiles(repository_of(f"hf://a/b@{ref}"), one, tmp_path / "files") for ref, one in commits.items()
    ]
    hub_cache.write_cache(files, tmp_path)
    cache = tmp_path / HUB_CACHE
    assert {ref: (cache / "models--a--b/refs" / ref).read_text() for ref in commits} == commits
