"""Collects the pages of the site in build/manual: those of docs/, and the files outside it that they link to.

So the same links work in a checkout and on the site: to examples, to the DESIGN.md of a part, to the changelog.
"""

from __future__ import annotations

import os
import re
import shutil
from pathlib import Path

DOCS = Path(__file__).resolve().parents[1]
ROOT = DOCS.parent
COLLECTED = ROOT / "build" / "manual"
#: The path in a link such as `[text](path#section)`. It has no colon, unlike a URL.
LINKED_PATH = re.compile(r"(?<=\]\()[^)#:\s]+(?=[)#])")


def site_path(file: Path) -> str:
    """Returns where a file of the repository is on the site."""
    if file.is_relative_to(DOCS):
        return file.relative_to(DOCS).as_posix()
    return f"source/{file.relative_to(ROOT).as_posix().removesuffix('.md')}.md"


def as_page(file: Path) -> tuple[str, list[Path]]:
    """Returns the Markdown of a file with links for the site, and the files that it links to."""
    text = file.read_text(encoding="utf-8")
    if file.suffix != ".md":
        return f"# {file.relative_to(ROOT)}\n\n````{file.suffix.removeprefix('.')}\n{text}\n````\n", []
    targets = []

    def rewrite(link: re.Match[str]) -> str:
        target = (file.parent / link[0]).resolve()
        if not target.is_file():
            return link[0]  # the build reports it
        targets.append(target)
        return os.path.relpath(site_path(target), Path(site_path(file)).parent)

    return LINKED_PATH.sub(rewrite, text), targets


def main() -> None:
    shutil.rmtree(COLLECTED, ignore_errors=True)
    shutil.copytree(DOCS / "images", COLLECTED / "images")
    shutil.copy(ROOT / "depalma/master/web/static" / "icon.svg", COLLECTED / "images")
    waiting = list(DOCS.rglob("*.md"))
    while waiting:
        file = waiting.pop()
        page = COLLECTED / site_path(file)
        if not page.exists():
            markdown, targets = as_page(file)
            page.parent.mkdir(parents=True, exist_ok=True)
            page.write_text(markdown, encoding="utf-8")
            waiting += targets


if __name__ == "__main__":
    main()
