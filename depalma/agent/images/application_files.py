"""Lets an entry point such as `python main.py` find its files when the task does not start where the image expects.

An *application* of the image may open any of its neighbours, so all of them are linked. A *wrapper* only prepares the
job's own program, which would take them for the job's files, so only what it names is linked. The job's words name
nothing, since they may mean inputs or outputs. The task says which of the image's files it sees.

This runs in the launcher, inside the image and in the task's working directory.
"""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Mapping

from depalma.agent.images.empty_directories import fails_with_link, is_empty_tree
from depalma.agent.images.entry_point import SHELLS, text_position
from depalma.agent.images.shell_code import (
    before_cd,
    calls_chdir,
    changes_directory,
    changes_directory_by_option,
    chosen_branch,
    is_code,
    passing_commands,
    paths_in,
    read_script,
    sourced_files,
    target_of_first_cd,
    with_words_replaced,
    words_before_arguments,
)
from depalma.agent.monitor.image_roots import MAX_ENTRIES, NOT_OF_APPLICATION

_SCRIPT_ENDINGS = (".py", ".sh", ".R", ".r", ".jl", ".js", ".mjs", ".pl", ".rb", ".jar", ".dll")
#: Programs that read a file in their working directory without naming it.
_IMPLIED_FILES = {"npm": "package.json", "yarn": "package.json", "make": "Makefile", "snakemake": "Snakefile"}
#: `python -m tool`, `import tool`, `celery -A tool`, `flask --app tool`, `uvicorn tool:app` and `gunicorn tool.wsgi`.
_MODULE = r"""(?<![\w-])(?:-[uOBs]*m\s*|(?:import|from|-A|--app)[\s=]+)["']?([\w.]+)|([\w.]+):[^\W\d]|(\w+\.[\w.]+)"""
#: What base images have in `/` beside the system's directories, and our own notes there.
_IN_ANY_ROOT = (
    r"afs|libx32|lost\+found|media|mnt|opt|srv|\.dockerenv|\.depalma-.*|.*\.usr-is-merged|NGC-DL-CONTAINER-LICENSE"
)
_PYTHON_SCRIPT = r"\bpython[\d.]*(?: -u)? +(\w[\w./-]*)"
#: Beside shells, these entry points are known to run their arguments.
_STARTERS = ("env", "tini", "dumb-init", "gosu", "xvfb-run", "conda", "mamba", "micromamba", "pixi", "poetry", "uv")
#: The words of those programs that are followed by a value, such as the name of an environment or a user.
_TAKES_VALUE = r"-\w|gosu|--(name|prefix|environment|project|directory|cwd|python|with|extra|group|manifest-path)"
_PARENT = r"(?<![\w./)}])\.\./"  #: a relative path that begins with `..`
_MAX_NAMES = 5
MAY_SWALLOW = "the entry point may not run its argument {}; to run that script, give --entrypoint ''"


class ApplicationFiles:
    """The files in the working directory of an image, as the image's words refer to them."""

    def __init__(self, directory: str, search_path: list[str], words: list[str], job_command: list[str]) -> None:
        self._directory, self._search_path = directory, search_path
        self._entries = _entries_of(directory)
        self._programs: set[str] = set()  #: the paths that have been made absolute
        self._links: list[str] = []
        self._links_application = False  #: The links stand in for the whole directory of a program that lies there.
        self._made_anew: list[str] = []  #: empty directories that stand in the place of links
        #: the image's words, with absolute paths for its programs
        self.words = [self._resolved(words, position) for position in range(len(words))]
        self._job_paths = self._within_entries(paths_in(" ".join(job_command)))

        scripts = self._scripts()
        line, script_text = " ".join(map(before_cd, words[1:])), "\n".join(map(before_cd, scripts))
        text = "\n".join([*self._programs, line, script_text])
        self._commands = "\n".join([text, " ".join(job_command)])
        arguments = [word for word in words[1:] if not read_script(self._find(word))]
        self._names_absolute_path = _names_path_below(directory, [script_text, *arguments, *job_command])
        self._code = self._code_in(f"{os.path.basename(words[0])} {text}")

        sourced = [read_script(self._find(path)) for path in sourced_files(script_text)]
        self._changes_directory = any(map(changes_directory, [*words, *scripts, *sourced]))
        self._changes_directory |= any(calls_chdir(self._find(word)) for word in paths_in(" ".join(words)))
        self._is_wrapper = bool(job_command) and self._wraps(job_command[0], words, scripts)
        self._wraps_program = self._is_wrapper and is_code(self._find(job_command[0]))
        #: the job's script, if nothing shows that the entry point will run it
        self.in_doubt = [word for word in job_command[:1] if is_script_path(word) and not self._runs(scripts)]
        self.has_modules = bool(self._modules(text)) and not self._is_wrapper

        # A script's messages have many words like `data`, so a directory counts there only as a path.
        in_scripts = [path for path in paths_in(script_text) if "/" in path or not self._has(f"{path}/")]
        paths = {*paths_in(line), *in_scripts, *self._modules(text)}
        paths.update(*map(target_of_first_cd, [*words[1:], *scripts]))
        paths |= self._code - self._programs if self._is_wrapper else self._code | self._programs
        #: the relative paths that begin with an entry of the directory
        self.named = self._within_entries(paths)
        #: whether the task may write its results into the image's directory
        self.may_be_written = bool(self.named or self._job_paths or self._changes_directory)

    def link_here(self, outputs: Collection[str]) -> None:
        """Links the image's needed entries into the working directory, unless the job has them or will write them.

        An empty directory is created instead where a link could go wrong. Errors: OSError.
        """
        written = {os.path.normpath(path) for path in outputs if os.path.isfile(f"{self._directory}/{path}")}
        absent = self._entries - set(os.listdir()) - written
        named = absent & set(map(_entry, self.named))
        programs = self._code.union(filter(self._is_program, self.named))
        needs_all = not self._is_wrapper and bool(self._programs or named & set(map(_entry, programs)))
        self._links_application = needs_all
        # The image's own code may reach a directory by its absolute path too, and then needs the link.
        may_use_image = self._changes_directory or self._code or self._names_absolute_path
        runs_only_job = self._wraps_program and not may_use_image
        for name in [*sorted(named), *_telling_first(absent - named if needs_all else ())][:MAX_ENTRIES]:
            path = os.path.join(self._directory, name)
            if (runs_only_job or fails_with_link(self._commands, path)) and is_empty_tree(path):
                self._made_anew.append(name)
                for directory, _, _ in os.walk(path):
                    os.mkdir(os.path.relpath(directory, self._directory))
            else:
                os.symlink(path, name)
                self._links.append(name)

    def warnings(self, host_paths: Collection[str] = (), variables: Mapping[str, str] | None = None) -> list[str]:
        """Returns what the user should know, once any links have been made. `host_paths` are mounted in the image."""
        named = self.named | self._job_paths
        others = _own_entries(self._directory, host_paths) - named - self._programs - self._absolute_programs()
        paths = filter(self._has, [*sorted(named - self._programs), *_telling_first(others)])
        programs = [path for path in sorted(self._programs) if path in self.named or os.path.lexists(path)]
        unseen = [path for path in paths if _entry(path) not in self._links and path not in self._made_anew]
        taken = [path for path in programs if _entry(path) not in self._links]
        may_leave = self._changes_directory or changes_directory_by_option(" ".join(self.words), variables or {})
        left = [os.getcwd()] if may_leave else []
        directories = list(filter(os.path.isdir, self._links))
        home_of_programs = [self._directory] if self._links_application else []
        above = [self._directory] if self._may_go_up(host_paths) else []
        sentences = {
            MAY_SWALLOW: self.in_doubt,
            "beside the job's files, the task sees the image's {}": self._links,
            "the image's programs lie in {}, so by an import or __file__ they miss the files that the job brings, and "
            "those that are new or replaced (as by sed -i) where the task starts": home_of_programs,
            "these directories are symbolic links, so tar, find, cp -r, mv and rm miss their files: {}": directories,
            "these directories are new, so their files are not those in the image's {directory}: {}": self._made_anew,
            "paths that begin with .. miss the image's files, since the task does not start in its {}": above,
            "where the task starts, relative paths do not lead to the image's {}": unseen,
            "the command takes {} from the image, and not from where the task starts": taken,
            "the entry point may change its directory, and relative paths then miss the job's files in {}": left,
        }
        return [
            sentence.format(listed(names), directory=self._directory) for sentence, names in sentences.items() if names
        ]

    def _may_go_up(self, host_paths: Collection[str]) -> bool:
        """Returns whether the commands use `..`, or the application has neighbours that its code may reach that way."""
        parent, name = os.path.split(self._directory)
        has_neighbours = self._links_application and bool(_own_entries(parent, host_paths) - {name})
        return bool(name) and (has_neighbours or bool(re.search(_PARENT, self._commands)))

    def _absolute_programs(self) -> set[str]:
        """Returns the entries that are programs which the words name by absolute paths, and so find from anywhere."""
        paths = map(os.path.split, paths_in(" ".join(self.words)))
        return {name for parent, name in paths if parent == self._directory and self._is_program(f"./{name}")}

    def _within_entries(self, paths: Collection[str]) -> set[str]:
        """Returns, normalised, those relative paths that begin with an entry of the image's working directory."""
        return {path for path in map(os.path.normpath, paths) if _entry(path) in self._entries}

    def _scripts(self) -> list[str]:
        """Returns the text of the shell scripts that the words name, and of those that these name by relative paths."""
        scripts = [read_script(self._find(word)) for word in paths_in(" ".join(self.words))]
        inner = {word for script in scripts for word in paths_in(before_cd(script)) if self._is_program(word)}
        return [*scripts, *(read_script(f"{self._directory}/{word}") for word in sorted(inner))]

    def _wraps(self, first_word: str, words: list[str], scripts: list[str]) -> bool:
        """Returns whether the image's words run a command of the job that begins with this word."""
        has_inline_code = text_position(words) is not None
        if not has_inline_code and self._code_in(" ".join(words[1:])):
            return False
        shell_code = "\n".join([*scripts, *(words if has_inline_code else [])]).strip()
        if shell_code and all(map(self._code_in, passing_commands(shell_code))):
            return False
        # Many scripts are both: they start the application for `train`, and run `python mine.py` as it is.
        return not self._code or self._is_command(first_word, shell_code)

    def _runs(self, scripts: list[str]) -> bool:
        """Returns whether the image's words seem to run their arguments, rather than hand them to a tool."""
        if beginnings := words_before_arguments("\n".join([*scripts, *self.words])):
            return all(map(self._ends_with_starter, beginnings))
        return not any(scripts) and self._ends_with_starter(self.words)

    def _ends_with_starter(self, words: list[str]) -> bool:
        """Returns whether the next word behind these would be run as a program."""
        programs = [*words[:1], *filter(self._find, words[1:])]
        if len(words) > 2 and not (re.fullmatch("-.*|run|gosu", words[-1]) or re.fullmatch(_TAKES_VALUE, words[-2])):
            programs.append(words[-1])  # The `tool` of `conda run -n lab tool` is not on PATH.
        return not programs or os.path.basename(programs[-1]) in (*SHELLS, *_STARTERS)

    def _code_in(self, text: str) -> set[str]:
        """Returns the application's programs and modules that a text names, except shell scripts and interpreters."""
        words = paths_in(text)
        programs = {
            os.path.normpath(word)
            for word in words
            if (word in self._programs or self._is_program(word))
            and not read_script(f"{self._directory}/{word}")
            and not re.search("env/bin/|/bin/python", word)
        }
        programs |= set(filter(self._has, re.findall(_PYTHON_SCRIPT, text)))
        implied = {_IMPLIED_FILES[name] for name in _IMPLIED_FILES.keys() & words}
        return programs | self._modules(text) | (implied & self._entries)

    def _is_command(self, word: str, shell_code: str) -> bool:
        """Returns whether the job's first word is a program, and no subcommand of the same name."""
        return word != "test" and not self._code_in(chosen_branch(shell_code, word)) and is_code(self._find(word))

    def _modules(self, text: str) -> set[str]:
        """Returns the files of those of the application's Python modules that a text imports or runs."""
        names = ["".join(groups).replace(".", "/") for groups in re.findall(_MODULE, text)]
        paths = (name + end for name in names for end in (".py", "/__init__.py", "/__main__.py"))
        return set(filter(self._has, paths))

    def _is_program(self, word: str) -> bool:
        """Returns whether a word is the relative path of a script or executable in the image's working directory."""
        path = f"{self._directory}/{word}"
        is_here = not os.path.isabs(word) and os.path.isfile(path)
        return is_here and (word.endswith(_SCRIPT_ENDINGS) or ("/" in word and is_code(path)))

    def _has(self, path: str) -> bool:
        return os.path.exists(f"{self._directory}/{path}")

    def _find(self, program: str) -> str:
        """Returns the file that a shell would run for a program's name or path; an empty string if there is none."""
        paths = [program] if "/" in program else [f"{directory}/{program}" for directory in self._search_path]
        return next(filter(os.path.isfile, paths), "")

    def _resolved(self, words: list[str], position: int) -> str:
        """Returns one word of the image's command line, with relative paths of the image's programs made absolute.

        In the text of `sh -c`, only what comes before the first `cd` is changed.
        """
        word = words[position]
        if position != text_position(words):
            before = os.path.basename(words[position - 1])
            is_run = not position or before in SHELLS or before.startswith("python")
            return self._program(word, is_run=is_run) if position or "/" in word else word
        return with_words_replaced(word, self._program)

    def _program(self, word: str, *, is_run: bool = False) -> str:
        """Returns the absolute path of a word that names a program of the image, and notes it; else the word."""
        path = os.path.normpath(os.path.join(self._directory, word))
        if os.path.isabs(word) or not os.path.isfile(path):  # The image may expect the job to bring it.
            return word
        if not (is_run or self._is_program(word)):
            return word
        self._programs.add(os.path.normpath(word))
        return path


def left_behind(directory: str, host_paths: Collection[str]) -> str:
    """Lists the application's entries for a warning; empty if there are none."""
    return listed(_telling_first(_own_entries(directory, host_paths)))


def _own_entries(directory: str, host_paths: Collection[str]) -> set[str]:
    """Returns the entries of the image's working directory, without the system's and the host's mount points."""
    mount_points = {_entry(os.path.relpath(os.path.realpath(path), directory)) for path in host_paths}
    names = _entries_of(directory) - mount_points
    return {name for name in names if directory != "/" or not re.fullmatch(_IN_ANY_ROOT, name)}


def _entries_of(directory: str) -> set[str]:
    names = os.listdir(directory) if os.path.isdir(directory) else []
    return set(names) - (NOT_OF_APPLICATION if directory == "/" else set())


def _names_path_below(directory: str, words: list[str]) -> bool:
    """Returns whether an absolute path leads to an entry of the application's directory, other than its Python."""
    prefix = os.path.join(directory, "")
    paths = [path for path in paths_in(" ".join(words)) if path.startswith(prefix)]
    paths = [path for path in paths if not re.search(r"/bin/(activate|python[\d.]*)$", path)]
    ignored = NOT_OF_APPLICATION if directory == "/" else ()
    return any(_entry(path.removeprefix(prefix)) not in ignored for path in paths)


def _entry(path: str) -> str:
    return path.partition("/")[0]


def _telling_first(names: Collection[str]) -> list[str]:
    """Sorts names so that those like `.gitignore` and `LICENSE` come last, since a warning has room for few."""
    return sorted(names, key=lambda name: (not name[0].islower(), name))


def listed(names: list[str]) -> str:
    """Returns the first names, for a warning."""
    return ", ".join(names[:_MAX_NAMES]) + (f" and {len(names) - _MAX_NAMES} more" if names[_MAX_NAMES:] else "")


def is_script_path(word: str) -> bool:
    """Returns whether a word is the path of an executable shell script, or seems that of one which the image lacks."""
    if "/" not in word:
        return False
    if not os.path.isfile(word):
        return word.endswith(".sh")
    return os.access(word, os.X_OK) and bool(read_script(word))
