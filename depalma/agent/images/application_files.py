"""Lets an entry point such as `python main.py` find its files when the task does not start where the image expects.

No word shows whether a file will be read or written. So only the paths of programs are changed, and the task says
which of the image's files it sees. This runs in the launcher, inside the image and in the task's working directory.
"""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Collection

from depalma.agent.images.entry_point import SHELLS, text_position
from depalma.agent.monitor.image_roots import MAX_ENTRIES, NOT_OF_APPLICATION

_SCRIPT_ENDINGS = (".py", ".sh", ".R", ".r", ".jl", ".js", ".mjs", ".pl", ".rb", ".jar")
#: Programs that read a file in their working directory without naming it.
_IMPLIED_FILES = {"npm": "package.json", "yarn": "package.json", "make": "Makefile", "snakemake": "Snakefile"}
_PATH = r"[\w./+$-]+"
#: In shell code: a whole word without quotes, unless output is written to it.
_PLAIN_WORD = r"(?a)(?<![^\s;&|(])(?<!>\s)[\w.][\w./+-]*(?![^\s;&|)<>])"
#: For other programs, a script may be a configuration, as in `train --config resnet.py`.
_INTERPRETER = r"(\w*python|py|pypy|torchrun|deepspeed|R|Rscript|julia|node|perl|ruby|java)[\d.]*"
_LAUNCHERS = frozenset({"uv run", "accelerate launch", "spark-submit", "blender", "pvbatch", "pytest"})
_RUNS_ARGUMENTS = r'(?m)(^|;|&&|\bexec|\beval)[ \t]*"?\$\{?[@*]'
_SCRIPT_HEAD_BYTES, _MAX_NAMES = 16 * 1024, 5


class ApplicationFiles:
    """The files in the working directory of an image, as the image's words and the job's command refer to them."""

    def __init__(self, directory: str, search_path: list[str], words: list[str], job_command: list[str]) -> None:
        self._directory, self._search_path = directory, search_path
        names = os.listdir(directory) if os.path.isdir(directory) else []
        self._entries = set(names) - (NOT_OF_APPLICATION if directory == "/" else set())
        self._programs: set[str] = set()  #: the paths that have been made absolute
        self._links: list[str] = []
        #: the image's words, with absolute paths for its programs
        self.words = [self._resolved(words, position) for position in range(len(words))]
        self._runs_job = bool(job_command) and self._is_own_program(words, job_command)

        paths = self._possible_paths([*words[1:], *([] if self._runs_job else job_command)])
        modules = {module for path in paths for module in self._modules(path)}
        self.has_modules = bool(modules) and not self._runs_job
        #: the relative paths that begin with an entry of the directory
        self.named = {path for path in map(os.path.normpath, paths | modules) if _entry(path) in self._entries}

    def link_here(self, outputs: Collection[str]) -> None:
        """Links the entries that the job neither has nor is to write, if any of them is named. Errors: OSError."""
        written = {os.path.normpath(path) for path in outputs if os.path.isfile(f"{self._directory}/{path}")}
        absent = self._entries - set(os.listdir()) - written
        named = absent & set(map(_entry, self.named))
        # A program of the job would take the other entries for its own files, as in `cat *.csv`.
        needs_all = (named or self.named & self._programs) and not self._runs_job
        self._links = [*sorted(named), *sorted(absent - named if needs_all else ())][:MAX_ENTRIES]
        for name in self._links:
            os.symlink(os.path.join(self._directory, name), name)

    def warnings(self) -> list[str]:
        """Returns what the user should know, once any links have been made."""
        others = () if self._runs_job or self._directory == "/" else self._entries - self.named - self._programs
        paths = filter(self._has, [*sorted(self.named - self._programs), *sorted(others)])
        programs = [path for path in sorted(self._programs) if path in self.named or os.path.lexists(path)]
        unseen = [path for path in paths if _entry(path) not in self._links]
        taken = [path for path in programs if _entry(path) not in self._links]
        sentences = {
            "beside the job's files, the task sees the image's {}": self._links,
            "the task starts outside of the image's directory, so relative paths do not lead to the image's {}": unseen,
            "the command takes {} from the image, and not from where the task starts": taken,
        }
        return [sentence.format(_listed(names)) for sentence, names in sentences.items() if names]

    def _is_own_program(self, words: list[str], command: list[str]) -> bool:
        """Returns whether the job's command is run, and is not just arguments for a program of the image."""
        first = command[0].partition(" ")[0]
        if (text_position([*words, *command]) or 0) >= len(words):
            return not ("/" in first and self._has(first) and not self._find(first))
        has_script = any(word.endswith(_SCRIPT_ENDINGS) and os.path.isfile(word) for word in command[:2])
        path = self._find(first)
        # `test` is mostly a subcommand, and data may have the mode of a program.
        is_program = first != "test" and os.access(path, os.X_OK) and (path != first or has_script or _is_code(path))
        programs = self._programs.intersection(map(os.path.normpath, words[1:]))
        if any(not _shell_script(f"{self._directory}/{program}") for program in programs):
            return is_program and has_script  # In `python main.py sort`, the last word is a subcommand.
        scripts = "\n".join(_shell_script(self._find(word)) for word in self.words).replace("\\\n", "")
        if re.search(_RUNS_ARGUMENTS, scripts):  # The script may extend PATH first.
            is_unknown = first[:1].isalpha() and not self._has(first) and first not in re.findall(_PATH, scripts)
            return is_program or is_unknown
        is_script_first = has_script and (first.startswith("-") or os.path.isfile(command[0]))
        return is_program or (is_script_first and _is_bare_interpreter(words))

    def _possible_paths(self, arguments: list[str]) -> set[str]:
        paths = {path for word in arguments for path in re.findall(_PATH, _before_cd(word))}
        for word in re.findall(_PATH, " ".join(self.words)):
            in_script = re.findall(_PATH, _before_cd(_shell_script(self._find(word))))
            # A script's messages have many words like `data`, so a directory counts only as a path or a package.
            paths |= {one for one in in_script if "/" in one or not self._has(f"{one}/") or self._modules(one)}
        programs = _IMPLIED_FILES.keys() & {*paths, os.path.basename(self.words[0])}
        return paths | {_IMPLIED_FILES[program] for program in programs}

    def _modules(self, word: str) -> list[str]:
        paths = (word.replace(".", "/") + end for end in (".py", "/__init__.py", "/__main__.py"))
        return list(filter(self._has, paths)) if word[0].isidentifier() else []

    def _has(self, path: str) -> bool:
        return os.path.exists(f"{self._directory}/{path}")

    def _find(self, program: str) -> str:
        paths = [program] if "/" in program else [f"{directory}/{program}" for directory in self._search_path]
        return next(filter(os.path.isfile, paths), "")

    def _resolved(self, words: list[str], position: int) -> str:
        word = words[position]
        if position != text_position(words):
            is_run = not position or os.path.basename(words[position - 1]) in SHELLS
            return self._program(word, is_run=is_run) if position or "/" in word else word
        text = _before_cd(word)
        return re.sub(_PLAIN_WORD, lambda match: shlex.quote(self._program(match[0])), text) + word[len(text) :]

    def _program(self, word: str, *, is_run: bool = False) -> str:
        path = os.path.normpath(os.path.join(self._directory, word))
        if os.path.isabs(word) or not os.path.isfile(path):  # The image may expect the job to bring it.
            return word
        is_executable = is_run or ("/" in word and _is_code(path))
        if not (is_executable or word.endswith(_SCRIPT_ENDINGS)):
            return word
        self._programs.add(os.path.normpath(word))
        return path


def _is_bare_interpreter(words: list[str]) -> bool:
    """Returns whether the words end with an interpreter and its flags, as `tini -- python -u` does."""
    names = [os.path.basename(word) for word in words if not word.startswith("-")]
    endings = (" ".join(names[-1:]), " ".join(names[-2:]))
    return any(name in SHELLS or name in _LAUNCHERS or re.fullmatch(_INTERPRETER, name) for name in endings)


def _entry(path: str) -> str:
    return path.partition("/")[0]


def _listed(names: list[str]) -> str:
    return ", ".join(names[:_MAX_NAMES]) + (f" and {len(names) - _MAX_NAMES} more" if names[_MAX_NAMES:] else "")


def _before_cd(text: str) -> str:
    return re.split(r"(?<![^\s;&(])(?:cd|pushd)\s", text)[0]


def _head(path: str) -> str:
    if not os.access(path, os.R_OK):
        return ""
    with open(path, "rb") as file:
        return os.fsdecode(file.read(_SCRIPT_HEAD_BYTES))


def _is_code(path: str) -> bool:
    return _head(path).startswith(("#!", "\x7fELF"))


def _shell_script(path: str) -> str:
    """Returns the beginning of a shell script without its comments; nothing for any other file."""
    text = _head(path)
    return re.sub(r"(?m)^\s*#.*", "", text) if path.endswith(".sh") or re.match(r"#!.*sh\b", text) else ""
