"""Reads the commands of 0.1 to 0.6, whose `argv` was what ran, with a shell around a line, a script or a map. [pure]

What cannot be told for sure stays as it is, and so runs as it did: as words.
"""

from __future__ import annotations

import re

import msgspec
from msgspec.structs import replace

from depalma.model.jobs import Columns, JobSpec
from depalma.model.submission.map_rows import entries_in

_COMMAND: msgspec.msgpack.Decoder[JobSpec | tuple[str, ...]] = msgspec.msgpack.Decoder(JobSpec | tuple[str, ...])
_MAX_CHARACTERS = 131_072
_SCRIPT_START = ("/bin/sh", "-c", '. "$DEPALMA_SCRATCH/.depalma/start"')
_SCRIPT_IN_LINE = f"/bin/sh -c '{_SCRIPT_START[2]}' "
#: How the line of a map has made variables of the task's argument. With `eval`, that argument is a row.
_PREAMBLE = re.compile(r'(?:export _1="\$1"; |(eval) "\$1"; (?:export(?: _\w+)+; )?)(?:set --; )?', re.ASCII)
_VARIABLE = (
    r"\$\{(?:_seq|DEPALMA_JOB_SLOT:\?needs a newer agent|_(?:last)?[1-9][0-9]{0,2}(?:_noext|_base|_dir|_stem)?)"
    r'(?:\+"\$\w+")?\}'
)
#: A variable, with any quotes that were put around it.
_REFERENCE = re.compile(rf"""(?<![\\$])(?:'"{_VARIABLE}"'|"{_VARIABLE}")|(?<!\\){_VARIABLE}""", re.ASCII)
_PARTS = {"": "", "noext": ".", "base": "/", "dir": "//", "stem": "/."}
_REPLACEMENT = re.compile(r"\{\}|(?<!\$)\{(?:[#%]|(?:-?[1-9][0-9]{0,5})?(?:\.|//|/\.|/)?)\}")
#: The words of a program, as a map has quoted them for the shell that filled in its values.
_PROGRAM = re.compile(rf"""exec (?:[\w@%+=:,./ -]|'[^']*'|"'"|"{_VARIABLE}"|{_VARIABLE})+""", re.ASCII)
_QUOTED = re.compile(r"""\\.|'[^']*'|"(?:[^"\\]|\\.)*["]""", re.DOTALL)
#: Where `$1` may be something else than the task's value, or where quotes are hard to follow.
_UNCLEAR = re.compile(r"\(\s*\)|\b(?:function|shift)\b|\bset (?![-+][a-z])|[#`]|<<|\$'", re.ASCII)
#: What may read the shell's arguments, of which the line of a map has none today. In dash, a sourced file does.
_READS_ARGUMENTS = re.compile(
    r"\$\{?[#!]?[1@*#]|\b(?:shift|getopts)\b|\bfor \w+[\s;]+do\b|(?<![^\s;&|(\\])\.\s", re.ASCII
)


def upgraded_command(spec: JobSpec) -> JobSpec:
    """Returns a specification whose command is as it was typed, as far as its `argv` tells that."""
    argv, whole = spec.argv, "".join(spec.argv)
    if spec.kind != "command" or spec.script or spec.shell or spec.columns is not None:
        return spec
    if argv[:2] not in (("/bin/sh", "-c"), ("bash", "-c")) or len(whole) > _MAX_CHARACTERS or "\0" in whole:
        return spec
    is_map = spec.arguments is not None or spec.open
    if argv[:3] == _SCRIPT_START:
        typed = replace(spec, argv=argv[3:], script=True)
    elif len(argv) == 3 and not is_map:  # The values of a map were pasted into such a line.
        typed = _with_line(spec, argv[2])
    else:
        typed = _of_map(spec) if is_map and argv[3:] == ("sh", "{}") else spec
    # The state has to judge both forms alike.
    return typed if typed.line or typed.argv[:1] not in ((), ("",), ("image-command",)) else spec


def _with_line(spec: JobSpec, line: str) -> JobSpec:
    typed = line.removeprefix(_SCRIPT_IN_LINE)
    return replace(
        spec, argv=(), line=typed, script=typed != line, shell="bash" if spec.argv[0] == "bash" else "/bin/sh"
    )


def _of_map(spec: JobSpec) -> JobSpec:
    """Turns the variables in the line of a map back into replacement strings."""
    preamble = _PREAMBLE.match(spec.argv[2])
    code = spec.argv[2][preamble.end() :] if preamble else _with_variable(spec.argv[2])
    if not (preamble and preamble[0].endswith("set --; ")) and _may_read_arguments(code):
        return spec
    in_rows = bool(preamble and preamble[1])
    references = _REFERENCE.findall(code)
    count = max([1, *_numbers(re.findall(r"\{_(?:last)?([0-9]+)", "".join(references)))])
    rows = spec.arguments.inline if spec.arguments is not None and not spec.open else b""
    is_numbered = in_rows and (count > 1 or not rows or b" _2=" in rows)
    # Quotes are text in a here-document, and elsewhere they make a word of a column that a row lacks.
    keeps_quotes = "<<" in code or '+"$_' in code
    line = _REFERENCE.sub(lambda found: _in_braces(found[0], is_numbered=is_numbered, keeps_quotes=keeps_quotes), code)
    typed = replace(spec, columns=Columns(count=count, in_rows=in_rows))
    if in_rows and spec.argv[0] == "/bin/sh" and _PROGRAM.fullmatch(code):
        words = re.findall(r"""(?:'[^']*'|"[^"]*"|[^ '"])+""", line.removeprefix("exec ").removeprefix(_SCRIPT_IN_LINE))
        argv = tuple(_QUOTED.sub(lambda found: found[0][1:-1], word) for word in words)
        typed = replace(typed, argv=argv, script=line.startswith(f"exec {_SCRIPT_IN_LINE}"))
    else:
        typed = _with_line(typed, line)
    # Braces that were mere text must not get values now. A count in a regular expression, as in `[0-9]{4}`, gets none.
    text = typed.line or " ".join(typed.argv)
    counts = [one for one in _numbers(re.findall(r"(?:[])]|\\[dws])\{([1-9][0-9]{0,5})\}", text)) if one > count]
    has_same_places = len(_REPLACEMENT.findall(text)) == len(references) + len(counts)
    return typed if references and has_same_places and not _may_be_refused(code) else spec


def _may_read_arguments(code: str) -> bool:
    """Returns whether a line may need the shell's arguments. Those in single quotes are mostly awk's."""
    if not (_UNCLEAR.search(code) or re.search(r"\b(?:eval|trap)\b", code, re.ASCII)):
        code = _QUOTED.sub(lambda found: "''" if found[0].startswith("'") else found[0], code)
    return bool(_READS_ARGUMENTS.search(code))


def _numbers(texts: list[str]) -> list[int]:
    return [int(text.encode()) for text in texts]


def _may_be_refused(code: str) -> bool:
    """Returns whether a line has braces such as `{..}` or `{=`, which a map takes only with `--literal-braces`."""
    return bool(re.search(r"(?<!\$)\{(?:=|-?[0-9]*(?:[+#%^/]|\.\.+\}|:-)|choose_k|uniq)", code))


def _with_variable(line: str) -> str:
    """Returns the line of a map with `${_1}` for each `$1` within double quotes; empty if that may change it."""
    quoted = _QUOTED.findall(line)
    if _UNCLEAR.search(line) or any(one.startswith('"') and "$(" in one for one in quoted):
        return ""
    value = re.compile(r"(?<![\\$])\$1")
    return _QUOTED.sub(lambda found: value.sub("${_1}", found[0]) if found[0].startswith('"') else found[0], line)


def _in_braces(reference: str, *, is_numbered: bool, keeps_quotes: bool) -> str:
    """Returns the replacement string for a reference: `{2.}` for `"${_2_noext}"`, or `{.}` unless `is_numbered`."""
    found: list[tuple[str, str, str]] = re.findall(r"""(['"]*)\$\{(\w+)[^}]*\}(['"]*)""", reference, re.ASCII)
    before, name, after = found[0]
    column, _, part = name[1:].replace("last", "-").partition("_")
    if name in ("_seq", "DEPALMA_JOB_SLOT"):
        inner = "#" if name == "_seq" else "%"
    else:
        inner = (column if is_numbered or column.startswith("-") else "") + _PARTS[part]
    return f"{before}{{{inner}}}{after}" if keeps_quotes else f"{{{inner}}}"


def with_columns_in(spec: JobSpec, argument: str) -> JobSpec:
    """Completes the columns of an old map from the argument of a task, since only its rows have named and counted them.

    The rows may be in a blob, which `upgraded_command` cannot read.
    """
    if spec.columns is None or not spec.columns.in_rows or spec.columns.names:
        return spec
    if "_name=" not in argument and argument.count("=") <= spec.columns.count:  # Such a row can add nothing.
        return spec
    entries, command = entries_in(argument), " ".join([spec.line, *spec.argv])
    names = [entries.get(f"{column}_name", "") for column in entries if column[1:].isdecimal()]
    usable = tuple("" if f"{{{name}}}" in command else name for name in names) if any(names) else ()
    return replace(spec, columns=replace(spec.columns, count=max(spec.columns.count, len(names)), names=usable))


def command_of_results(data: bytes) -> JobSpec:
    """Decodes the command among a job's results in the archive, where it was an `argv`. Errors: MsgspecError."""
    command: JobSpec | tuple[str, ...] = _COMMAND.decode(data)
    if isinstance(command, JobSpec):
        return command
    return upgraded_command(JobSpec(kind="command" if command else "function", argv=command, open=len(command) > 3))
