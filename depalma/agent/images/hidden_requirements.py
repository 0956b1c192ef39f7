"""Names the requirements that uv takes as met by a package of the image, although Python imports something else.

`pip install --user` over a base image leaves two copies of a package, and a fork on PYTHONPATH hides the installed
release. uv sees only the copy in its own directory. What concerns newly installed copies is said by `replacements`.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Mapping, Sequence

from packaging.requirements import Requirement

from depalma.agent.images.installed_packages import (
    SHIPPED_BY_ACCIDENT,
    Package,
    importable,
    parsed_requirement,
    parsed_version,
    regular_modules,
)

#: Tells whether the marker of a requirement holds in the image, for an extra of the package that has the requirement.
Applies = Callable[[str, str], bool]


def hidden_requirements(
    texts: Sequence[str],
    before: Sequence[Package],
    after: Sequence[Package],
    search_path: Sequence[str],
    applies: Applies,
) -> list[str]:
    """Returns the clauses for the requirements `texts` and for all that these need."""
    imported = importable(after)
    hidden = [package for package in after if package is not imported[package.name]]
    # A bare address does not tell the name of its package.
    added = [package.name for package in after if package not in before]
    needs = list(_needs([*added, *texts], imported, applies))
    clauses = []
    for needing, needed in needs:
        found = imported.get(needed.name)
        if found is not None and _meets(found, needed):
            continue
        wanted, version = f"{needed.name}{needed.specifier}", found.version if found else "none"
        if suitable := [copy for copy in hidden if copy.name == needed.name and _meets(copy, needed)]:
            if all(copy in before for copy in suitable):
                clauses.append(f"{wanted} is not met, because Python finds the image's {version} first")
        elif needing is not None and any(copy.name == needing.name for copy in hidden):
            cause = f"the image has a second copy of {needing.name}"
            clauses.append(f"{needing.name} {needing.version} needs {wanted} and finds {version}, because {cause}")
    used = [imported[name] for name in sorted({needed.name for _, needed in needs} & imported.keys())]
    return [*dict.fromkeys(clauses), *_hiding_modules([package for package in used if package in before], search_path)]


def _needs(
    texts: Sequence[str], imported: Mapping[str, Package], applies: Applies
) -> Iterator[tuple[Package | None, Requirement]]:
    """Yields the job's requirements, and those of the copies that Python imports for them, each after its package."""
    pending: list[tuple[Package | None, str]] = [(None, text) for text in texts if applies(text, "")]
    followed: set[tuple[str, str]] = set()
    while pending:
        needing, text = pending.pop()
        if (needed := parsed_requirement(text)) is None:
            continue
        yield needing, needed
        for extra in ("", *sorted(needed.extras)):
            if needed.name in imported and (needed.name, extra) not in followed:
                followed.add((needed.name, extra))
                package = imported[needed.name]
                pending += [(package, each) for each in package.requirements if applies(each, extra)]


def _meets(package: Package, needed: Requirement) -> bool:
    """Returns whether a package satisfies a requirement. A version that cannot be compared is taken to do so."""
    return parsed_version(package.version) is None or needed.specifier.contains(package.version, prereleases=True)


def _hiding_modules(packages: Sequence[Package], search_path: Sequence[str]) -> Iterator[str]:
    """Yields a clause for each top-level module of these packages that an earlier directory has too."""
    present = {entry: regular_modules(entry) for entry in search_path}
    for package in packages:
        # An editable package has no modules in its directory, and those that Python finds elsewhere may be its own.
        own = (package.modules.keys() & present[package.directory]) - sys.stdlib_module_names - SHIPPED_BY_ACCIDENT
        for entry in search_path[: search_path.index(package.directory)]:
            for module in sorted(own & present[entry]):
                yield f"the image's module {module} in {entry} hides its {package.name} {package.version}"
