"""The pages that a stranger reads: links lead somewhere, commands exist, the README's program is the tested one."""

from __future__ import annotations

import re
from pathlib import Path

import click
import pytest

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


#: Sections of docs/operations.md that links from outside the project name.
LINKED_SECTIONS = [
    "setting-up",
    "over-ssh",
    "one-machine-with-a-string",
    "a-service-of-systemd",
    "by-hand",
    "watching",
    "hosts",
    "load",
    "machines-with-owners",
    "other-masters",
    "who-may-enter-tasks",
    "the-api-by-tls",
    "certificates-of-the-masters",
    "when-something-breaks",
    "backups-snapshot-save-inspect-restore",
    "a-majority-of-the-disks-is-lost-for-good",
    "a-bad-disk",
    "the-archive-of-finished-jobs",
    "what-is-on-disk",
]


def test_links_from_outside_find_their_row_in_the_index_of_operations() -> None:
    assert set(LINKED_SECTIONS) - anchors_of(ROOT / "docs" / "operations.md") == set()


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
