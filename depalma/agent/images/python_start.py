"""Each Python of an image runs this text at its start, by a `.pth` file, if the job has a project or added packages.

Only the job's own Python knows its path: an entry point or a script may have changed PYTHONPATH, or have activated
another environment. The text must suit Python 3.6, and imports only what every start has loaded anyway.
"""

import os
import sys

#: This variable has the project's directories, like PYTHONPATH. Entry points do not know it, and so leave it alone.
PROJECT_PATH = "DEPALMA_PROJECT_PATH"
#: The lines of this file are the prefix of the Python that has got the packages, a word if the job has chosen that
#: Python, and then `MODULE PATH` for each added module, without the ending of its file.
ADDED_MODULES = "/.depalma-added-modules"


def put_project_first() -> None:
    """Moves the project's directories before the image's. Those that the job has named among its files stay ahead."""
    project = os.environ[PROJECT_PATH].split(":")
    scratch = os.path.realpath(os.environ.get("DEPALMA_SCRATCH", project[0]))
    own = [entry for entry in sys.path if f"{os.path.realpath(entry)}/".startswith(f"{scratch}/")]
    sys.path[:] = dict.fromkeys([*own, *project, *sys.path])


class AddedModules:
    """An import hook that finds nothing itself. It fails an import that gets the image's module for an added one."""

    def __init__(self, lines: "list[str]") -> None:
        self._paths = dict(line.split(" ", 1) for line in lines)

    def find_spec(self, name: str, path: "list[str] | None" = None, target: None = None) -> None:
        """Errors: RuntimeError, since programs take an ImportError for a missing option, and go on."""
        added = self._paths.get(name)
        if added is None:
            return
        finders = [finder for finder in sys.meta_path if hasattr(finder, "find_spec") and id(finder) != id(self)]
        spec = next(filter(None, (finder.find_spec(name, path) for finder in finders)), None)
        if spec and spec.has_location and spec.origin and stem_of(spec.origin) != added and _is_of_image(spec.origin):
            raise RuntimeError(
                f"the image's {spec.origin} hides the module {name} that the job has added with --with; take its "
                "directory off Python's path, or name the job's Python with --python"
            )


def stem_of(file: str) -> str:
    """Returns the real path of a module's file without its ending, since a package may have it compiled as well."""
    directory, name = os.path.split(file)
    return os.path.join(os.path.realpath(directory), name.partition(".")[0])


def _is_of_image(path: str) -> bool:
    """The job's own files are mounted from the host. They may hide any package, as they do at home."""
    while not os.path.isdir(path):  # It may lie in an archive.
        path = os.path.dirname(os.path.abspath(path))
    return os.stat(path).st_dev == os.stat("/").st_dev


def _is_first_on_path() -> bool:
    for directory in os.get_exec_path():
        if any(os.path.exists(f"{directory}/{name}") for name in ("python", "python3")):
            return os.path.realpath(directory) == os.path.realpath(os.path.dirname(sys.executable))
    return False


def main() -> None:
    """Runs once for each site directory of a Python."""
    if os.environ.get(PROJECT_PATH) and not sys.flags.ignore_environment:
        put_project_first()
    if os.path.exists(ADDED_MODULES) and not any(type(one).__name__ == "AddedModules" for one in sys.meta_path):
        with open(ADDED_MODULES, "rb") as file:
            prefix, is_chosen, *lines = os.fsdecode(file.read()).splitlines()
        # Other Pythons run the image's tools, such as conda, which rightly use their own packages.
        if os.path.realpath(sys.prefix) == prefix or (not is_chosen and _is_first_on_path()):
            sys.meta_path.insert(0, AddedModules(lines))  # type: ignore[arg-type]


if __name__ == "__main__":
    main()
