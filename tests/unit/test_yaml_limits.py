"""YAML that would explode is refused by the name of a limit, and ordinary anchors and merges work."""

from __future__ import annotations

from collections import ChainMap
from collections.abc import Iterator
from pathlib import Path
from typing import Any, TypedDict

import pytest
import yaml
from hypothesis import given, settings
from hypothesis import strategies as st

from depalma.client.submission.graph_dependencies import GraphError
from depalma.client.submission.graph_files import GraphFile
from depalma.client.submission.graphs import JobGraph
from depalma.common.files import yaml_files
from depalma.errors import ConfigError
from depalma.model.jobs import MAX_GRAPH
from tests.unit.graph_files import specs_of


def chain(first: str, link: str, length: int) -> str:
    """Returns jobs of which each is `link`, with `*` for the one before it."""
    links = (f"  j{n + 1}: &j{n + 1} {link.replace('*', f'*j{n}')}" for n in range(length))
    return "\n".join(["jobs:", f"  j0: &j0 {first}", *links])


EXPLOSIONS = {
    "merges": (chain("{command: a}", "{<<: [*, *]}", 40), "2,000,000 values"),
    "aliases": (chain("[a]", "[*, *, *]", 40), "2,000,000 values"),
    "keys": (chain("[a]", "{? * : *}", 40), "2,000,000 values"),
    "texts": (chain("x" * 100_000, "[*, *]", 10), "64,000,000 characters"),
    "brackets": ("[\n" * 1_000_000, "more than 200 deep"),
    "dashes": ("- " * 1_000_000, "more than 200 deep"),
    "deep by aliases": (chain("[]", "[*]", 1000), "more than 200 deep"),
    "loop": ("jobs: &a {<<: *a}", "the alias \\*a stands within"),
}


@pytest.mark.parametrize("shape", [Any, GraphFile])
@pytest.mark.parametrize("kind", EXPLOSIONS)
def test_an_explosion_is_refused_with_its_line_and_limit(kind: str, shape: object) -> None:
    text, said = EXPLOSIONS[kind]
    with pytest.raises(ConfigError, match=rf"^file: line \d+: .*{said}"):
        yaml_files.parse(text, shape, where="file")


def test_a_long_chain_of_merges_works() -> None:
    document = yaml_files.parse(chain("{command: a}", "{<<: *, retries: 1}", 190), GraphFile, where="file")
    assert document["jobs"]["j190"] == {"command": "a", "retries": 1}


def test_the_jobs_of_a_file_are_counted_before_its_rest_is_read(tmp_path: Path) -> None:
    file = tmp_path / "graph.yaml"
    file.write_text("other: [1, 2, 3, 4, 5]\njobs: {a: {b: 1, c: 2, d: 3}, e: {}}")
    assert len(yaml_files.load(file, Any, {"jobs": 2})["jobs"]) == 2
    file.write_text("jobs:\n  a: {}\n  b: {}\n  c: {}\n]]] no YAML")
    with pytest.raises(ConfigError, match="line 4: jobs: more than 2 given; allowed: up to 2"):
        yaml_files.load(file, Any, {"jobs": 2})


def test_graphs_in_python_have_the_same_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("depalma.client.submission.graphs.MAX_GRAPH", 1)
    monkeypatch.setattr("depalma.client.submission.graph_files.MAX_GRAPH", 1)
    graph = JobGraph()
    graph.command("a", ["true"])
    with pytest.raises(GraphError, match=f"1 to {MAX_GRAPH} in one graph"):
        graph.command("b", ["true"])
    with pytest.raises(GraphError, match=f"1 to {MAX_GRAPH} in one graph"):
        specs_of({"jobs": {"a": None, "b": None}})


class Tree(TypedDict):
    a: list[Tree]
    b: list[Tree]


@st.composite
def documents(draw: st.DrawFn) -> tuple[str, dict[str, Tree]]:
    """Returns the text and the meaning of mappings that merge earlier ones, and have them as values."""
    lines, trees = ["m0: &m0 {}"], {"m0": {}}
    for name in map("m{}".format, range(1, draw(st.integers(1, 7)))):
        merged, held = (draw(st.lists(st.sampled_from(list(trees)), max_size=3)) for _ in range(2))
        key = draw(st.sampled_from("ab"))
        sources, values = (", ".join(f"*{one}" for one in some) for some in (merged, held))
        lines.append(f"{name}: &{name} {{<<: [{sources}], {key}: [{values}]}}")
        trees[name] = dict(ChainMap({key: [trees[one] for one in held]}, *map(trees.get, merged)))
    return "\n".join(lines), trees


def written_out(node: yaml.Node) -> Iterator[yaml.Node]:
    yield node
    for child in () if isinstance(node, yaml.ScalarNode) else node.value:
        for part in child if isinstance(child, tuple) else (child,):
            yield from written_out(part)


@settings(max_examples=60, deadline=None)
@given(documents())
def test_a_document_is_read_as_yaml_says_up_to_the_limit_and_refused_beyond(
    document: tuple[str, dict[str, Tree]],
) -> None:
    text, meaning = document
    nodes = list(written_out(yaml.compose(text)))
    repeated = len(nodes) - len(set(nodes))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(yaml_files, "MAX_REPEATED_VALUES", repeated)
        assert yaml_files.parse(text, dict[str, Tree], where="file") == meaning
        patch.setattr(yaml_files, "MAX_REPEATED_VALUES", repeated - 1)
        if repeated:
            with pytest.raises(ConfigError, match="repeat too much"):
                yaml_files.parse(text, Any, where="file")
