"""The pages that a stranger reads: links lead somewhere, commands exist, the README's program is the tested one."""

from __future__ import annotations

import re
from pathlib import Path

import click
import pytest

import depalma
from depalma.client.options import FunctionOptions
from depalma.ctl.main import cli

ROOT = Path(__file__).parents[3]
PAGES = sorted(
    path for pattern in ("*.md", "docs/**/*.md", "*/README.md", "depalma/**/*.md") for path in ROOT.glob(pattern)
)
LINK = re.compile(r"\[[^\]]*\]\(([^)\s]+)\)")


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.relative_to(ROOT).as_posix())
def test_links_lead_somewhere(page: Path) -> None:
    targets = [link.partition("#")[0] for link in LINK.findall(page.read_text()) if "://" not in link]

    assert [target for target in targets if target and not (page.parent / target).exists()] == []


def anchors_of(page: Path) -> set[str]:
    """Returns what `#…` may name on a page: its headings as GitHub spells them, and anchors of its own."""
    text = re.sub(r"^```.*?^```", "", page.read_text(), flags=re.DOTALL | re.MULTILINE)
    headings = re.findall(r"^#+ (.+)$", text, re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).strip().replace(" ", "-") for heading in headings} | set(
        re.findall(r'<a id="([^"]+)">', text)
    )


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.relative_to(ROOT).as_posix())
def test_links_to_a_section_find_it(page: Path) -> None:
    links = [link.partition("#") for link in LINK.findall(page.read_text()) if "://" not in link and "#" in link]

    assert [
        f"{target}#{section}"
        for target, _, section in links
        if section not in anchors_of((page.parent / target) if target else page)
    ] == []


def test_the_program_in_the_readme_is_the_example_that_is_tested() -> None:
    program = (ROOT / "README.md").read_text().split("```python\n")[1].split("```")[0]

    assert program.strip() in (ROOT / "examples" / "hello.py").read_text()


def commands_in(page: Path) -> set[str]:
    return set(re.findall(r"(?:^\$ |`)depalmactl ((?:[a-z]+ ?)+)", page.read_text(), re.MULTILINE))


@pytest.mark.parametrize(
    "page",
    [p for p in PAGES if commands_in(p) and p.parent.name != "adr"],
    ids=lambda page: page.relative_to(ROOT).as_posix(),
)
def test_commands_exist(page: Path) -> None:
    unknown = []
    for words in commands_in(page):
        command: click.Command | None = cli
        for word in words.split():
            if not isinstance(command, click.Group):
                break
            command = command.get_command(click.Context(command), word)
            if command is None:
                unknown.append(words)
                break

    assert unknown == []


def test_every_decision_is_listed() -> None:
    directory = ROOT / "docs" / "adr"
    index = (directory / "README.md").read_text()

    assert [path.name for path in sorted(directory.glob("0*.md")) if f"({path.name})" not in index] == []


def test_the_tree_has_no_word_for_things_to_be_filled_in() -> None:
    found = [
        page.name
        for page in PAGES
        if re.search(r"\bTODO\b|\bTBD\b|^[A-Z]+_(OUTPUT|TABLE)$", page.read_text(), re.MULTILINE)
    ]

    assert found == []


def test_every_page_is_in_the_navigation_of_the_site() -> None:
    listed = set(re.findall(r"\S+\.md$", (ROOT / "mkdocs.yml").read_text(), re.MULTILINE))
    pages = {path.relative_to(ROOT / "docs").as_posix() for path in ROOT.glob("docs/**/*.md")}

    assert {page for page in pages - listed if not page.startswith("adr/0")} == set()


def test_every_public_name_is_in_the_python_reference() -> None:
    reference = "".join(path.read_text() for path in ROOT.glob("docs/reference/*.md"))
    public = [name for name in dir(depalma) if not name.startswith("_")]

    assert [name for name in public if f"::: depalma.{name}\n" not in reference] == []
    method_groups = [base.__name__ for base in depalma.Client.__bases__ if base.__name__.endswith("Methods")]
    assert [name for name in method_groups if f".{name}\n" not in reference] == []


def test_every_option_of_a_job_names_its_default() -> None:
    source = (ROOT / "depalma" / "client" / "options.py").read_text()
    docstrings = dict(re.findall(r'^    (\w+): [^\n]+\n    """(.*?)"""', source, re.MULTILINE | re.DOTALL))

    assert [name for name in FunctionOptions.__annotations__ if "Default:" not in docstrings.get(name, "")] == []
