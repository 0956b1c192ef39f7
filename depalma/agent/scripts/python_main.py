"""Runs the submitted text of a Python script under the path of its original, as `python PATH` would.

start.py appends the lines that run what `_prepare` returns. The file runs on whichever Python 3 the script names, so it
has plain syntax and imports next to nothing: a module beside the script may have the name of a standard one.
"""


def _prepare(path: str, name: str) -> object:
    """Turns this module into that of the script, and returns its code. `name` is that of its copy."""
    import linecache
    import os
    import sys

    scope = globals()
    own = scope["__file__"]
    with open(os.path.join(os.path.dirname(own), "script", name), "rb") as file:
        text = file.read()

    def redirect(spawn):  # type: ignore[no-untyped-def]
        """Makes the children of multiprocessing load this file as their main module, and not today's original."""
        prepare = spawn.get_preparation_data

        def get_preparation_data(*arguments):  # type: ignore[no-untyped-def]
            data = prepare(*arguments)
            if data.get("init_main_from_path") == os.path.normpath(path):
                data["init_main_from_path"] = own
            return data

        spawn.get_preparation_data = get_preparation_data

    class Finder:
        """Waits for the import of `multiprocessing.spawn`, which would cost every other script time."""

        def find_spec(self, module, *_):  # type: ignore[no-untyped-def]
            if module != "multiprocessing.spawn":
                return None
            from importlib.machinery import PathFinder

            spec = PathFinder.find_spec(module, sys.modules["multiprocessing"].__path__)
            load = spec.loader.exec_module  # type: ignore[union-attr]
            spec.loader.exec_module = lambda spawn: (load(spawn), redirect(spawn))  # type: ignore
            return spec

    if "multiprocessing.spawn" in sys.modules:
        redirect(sys.modules["multiprocessing.spawn"])  # type: ignore[no-untyped-call]
    else:
        sys.meta_path.insert(0, Finder())
    if sys.path and os.path.realpath(sys.path[0]) == os.path.dirname(os.path.realpath(own)):  # It is not, with -I.
        sys.path[0] = os.path.dirname(os.path.realpath(path))
    sys.argv[0] = path
    # Tracebacks and `inspect` read from here. An entry without a time is never compared with the file.
    lines = [line.decode(errors="replace") for line in text.splitlines(True)]
    linecache.cache[path] = (len(text), None, lines, path)
    del scope["_prepare"]
    scope.update(__file__=path, __doc__=None)
    return compile(text, path, "exec", dont_inherit=True)
