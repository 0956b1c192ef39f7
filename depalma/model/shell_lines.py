"""Chooses the shell for a line or script that names none: /bin/sh, or bash if only bash understands it. [pure]

Users write bash's syntax without saying so, and /bin/sh is often dash, which accepts much of that syntax with another
meaning: `work &> log` starts `work` in the background and succeeds at once. So the text is searched for constructs that
only bash has, after its quoted parts, comments and here-documents are masked. Only such a construct selects bash.
Asking `sh -n` would not do, since dash finds no error in these lines. Always taking bash would change other lines, such
as `echo 'a\\tb'`.

The same masking tells whether a text is a shell line at all, or only arguments for the entry point of an image.
"""

from __future__ import annotations

import re
import shlex

#: A word without any of these means the same to a shell as it does as the name of a program.
SHELL_CHARACTERS = re.compile(r"[\s|&;<>()$`\\\"'*?\[#~=%]")
#: `key=value`, where the value is one word for a shell and runs nothing.
_SETTING = r"""[\w.@{}-]+=(?:[^\s|&;<>\\"']|\\.|'[^']*'|"(?:[^"\\]|\\.)*")*"""
#: As a line, a shell would refuse an option, and take settings for assignments. Hydra's `model/opt=adam` is one too.
_OPTION_OR_SETTINGS = rf"(?s)[-+].*|(?!.*(?:`|\$\()){_SETTING}|[\w.@/-]+=[\w.,@/{{}}\[\]-]*"
_ASSIGNMENT = r"[A-Za-z_]\w*="
#: The assignments and redirections that may stand before a command, in a text without quotes.
_BEFORE_COMMAND = rf"^\s*(?:(?:{_ASSIGNMENT}|\d?[<>]+\s*)\S*\s*)*"
#: How an option or a setting begins, also in quotes. `~db` is one of Hydra's.
_ARGUMENT_START = r"""['"]?(?:[-+]|[\w@{][\w.@/:?{}-]*=|~[\w.]+(?![^\s'"=]))"""
_COMMAND_START = r"(?:^|[;&|(){`])[ \t]*+(?:(?:if|then|elif|else|while|until|do|!|\w+=[^\s;&|(){`]*)[ \t]+)*"
_ARGUMENTS = r"[ \t](?:[^;&|\n(]{0,200}[ \t])?"
#: A word without quotes. It may have blanks inside a substitution, as in `$(dirname $(which conda))/activate`.
_WORD = r"(?:\$\((?:[^()]|\([^()]*\))*\)|`[^`]*`|[^\s;&|<>()`]){1,500}"
#: What only bash has at the place of a command.
_COMMANDS = (
    r"(?:\[\[|source|declare|typeset|let|shopt|pushd|popd|mapfile|readarray|function|select|coproc|disown|builtin"
    r"|compgen)(?![^\s;&|)])",
    r"(?:for[ \t]*)?\(\(",
    r"\w+(?:=\(|\+=|\[[^\]\s]+\]\+?=)",
    r"time[ \t]+[^-\s]",  # with options it is the program of that name
    r"echo[ \t]+(?:-n[ \t]+)?-n?[eE]n?\s",
    r"(?:printf[ \t]+-v|wait[ \t]+-n|export[ \t]+-[fn]|exec[ \t]+-[acl]|type[ \t]+-[atpP]|local[ \t]+-\w+)\b",
    rf"read{_ARGUMENTS}-r?[adnNstu]",
    rf"set{_ARGUMENTS}(?:pipefail|-[a-z]*E)",
    rf"trap{_ARGUMENTS}(?:ERR|DEBUG|RETURN|SIG[A-Z0-9]+)\b",
    rf"(?:\[|test){_ARGUMENTS}(?:==|-v)[ \t]",
)
#: What only bash has anywhere outside of quotes.
_OPERATORS = (
    r"&>|\|&|;&|<<<|[<>]\(|\$'|\$\([ \t]*<[ \t]*[^\s()]*[ \t]*\)",
    r">&[ \t]*(?:[A-Za-z_~]|[^\s;&|<>]*[./])",  # to a file; after `>&`, sh takes only a descriptor
    r"(?<![^\s)])(?:[0-9]{2,3}|\{\w+\})[<>]",  # a descriptor above 9, or in a variable
    r"(?<!\$)\{(?=[^\s{};|&]*(?:,|\w\.\.-?\w))[^\s{};|&]*\}",  # {a,b} and {1..9}
)
#: Expansions that only bash has. They also work within double quotes.
_EXPANSIONS = (
    r"\$\{(?:!\w|#?\w+\[|(?:\w+|[@*])(?:[/^,@]|:[^-=?+]))",
    r"\$\[[\w$ ]{1,100}[+*/%][\w$ +*/%-]{1,100}\]",  # the old form of arithmetic
    r"\$(?:\{#?)?(?:S?RANDOM|SECONDS|PIPESTATUS|BASHPID|BASH_SOURCE|E?UID|HOSTNAME|OSTYPE|EPOCH(?:SECONDS|REALTIME))\b",
    r"\$\(\([^)]{0,200}(?:\*\*|\+\+|--[ )a-z]|[0-9]#|\bS?RANDOM\b|\bSECONDS\b)",
)
_HERE_DOCUMENT = r"""<<-?[ \t]*(?P<quote>['"\\]?)(?P<end>[A-Za-z_][\w-]*)['"]?"""
_TOKEN = rf"(?s)\\.|\$\(|<<<|[\w \t]+|{_HERE_DOCUMENT}|."
#: Stands for quoted text: it is part of a word, and means nothing to any of the patterns.
_QUOTED = "\0"


def is_argument(word: str) -> bool:
    """Returns whether a command of one word is an option or a `key=value` for an entry point, and no shell line."""
    return bool(re.fullmatch(_OPTION_OR_SETTINGS, word))


def is_several_arguments(word: str) -> bool:
    """Returns whether one word of a command line holds several arguments, as `"--lr 0.1"` or `"lr=0.1 wd=0"` does."""
    if re.match(r"[-+][^\s=]+\s", word):
        return True
    return bool(re.match(rf"\s*{_ASSIGNMENT}", word)) and not is_argument(word) and names_no_program(word.strip())


def _begins_with_argument(line: str) -> bool:
    """Returns whether the first word of a line is an option or a setting, which may also be an assignment."""
    return bool(re.match(_ARGUMENT_START, line))


def names_no_program(line: str) -> bool:
    """Returns whether a shell would find no command in a line, or would take an option or a setting for one."""
    if _begins_with_argument(line) and not re.match(_ASSIGNMENT, line):
        return True
    code, expanded = _without_literal_text(line)
    commands = (re.sub(_BEFORE_COMMAND, "", part) for part in re.split(r"[|&;\n]", code))
    has_program = any(command[:1] not in ("", "#") and not _begins_with_argument(command) for command in commands)
    return not (has_program or "$(" in expanded or "`" in expanded)


def split_words(line: str) -> tuple[str, ...]:
    """Splits a line as a shell would, provided that `shell_syntax` finds nothing in it.

    Errors: ValueError for an open quote.
    """

    def for_shlex(part: re.Match[str]) -> str:
        """Removes the escapes that a shell drops and `shlex` keeps.

        These are line continuations, and within double quotes the backslash before `$` or a backtick.
        """
        if part[0].startswith('"'):
            return re.sub(r"(?s)\\([$`])|\\\n|(\\.)", r"\1\2", part[0])
        return "" if part[0] == "\\\n" else part[0]

    return tuple(shlex.split(re.sub(r"""(?s)'[^']*'|"(?:[^"\\]|\\.)*"|\\.""", for_shlex, line)))


def unquoted_part(line: str) -> str:
    """Returns the part of a line that is outside of quotes, comments and here-documents."""
    code, _ = _without_literal_text(line)
    return code


def expanded_part(line: str) -> str:
    """Returns the part of a line in which a shell expands variables: all but comments and single quotes."""
    _, expanded = _without_literal_text(line)
    return expanded


def has_command(line: str, pattern: str) -> bool:
    """Returns whether a regular expression matches at the start of any command of a line, outside of quotes."""
    code, _ = _without_literal_text(line)
    return bool(re.search(f"{_COMMAND_START}(?:{pattern})", code, re.MULTILINE))


def has_dot_with_arguments(text: str) -> bool:
    """Returns whether a line or script has `. FILE ARGUMENT`. Dash gives such a file the shell's arguments instead.

    That is no reason to choose bash: the sh of BusyBox passes the arguments, and its images have no bash.
    """
    redirections = rf"(?:[ \t]+[0-9]*[<>]+&?[ \t]*{_WORD})*"
    argument = r"(?![0-9]+[<>])[^\s;&|<>)#]"
    return has_command(text.replace("\\. ", ". "), rf"\.[ \t]+(?!-){_WORD}{redirections}[ \t]+{argument}")


def shell_syntax(line: str) -> str:
    """Returns the first sign that needs a shell, such as `|`, `$` or a line break; empty for words and quotes."""
    code, expanded = _without_literal_text(line)
    found = re.search(r"[|&;<>*\n]|(?<!\S)#|(?<![^\s=])~(?=[\w.-]*/)", code) or re.search("[$`]", expanded)
    return found[0] if found else ""


def shell_for(text: str) -> str:
    """Returns `bash` if a shell line or script uses syntax that only bash has, and otherwise `/bin/sh`."""
    code, expanded = _without_literal_text(text)
    syntax = "|".join([*_OPERATORS, f"{_COMMAND_START}(?:{'|'.join(_COMMANDS)})"])
    # Arithmetic is in sh too, and must not pass for bash's command `((`.
    if re.search(syntax, re.sub(r"\$\(\(+", _QUOTED, code), re.MULTILINE):
        return "bash"
    return "bash" if re.search("|".join(_EXPANSIONS), expanded) else "/bin/sh"


def _without_literal_text(text: str) -> tuple[str, str]:
    """Returns two views of a shell text, in which patterns can look for syntax without matching literal text.

    The first has only what is outside of all quotes. The second also has what is in double quotes and in unquoted
    here-documents, where the shell expands `$`. Both lack escaped characters, and the contents of comments and of
    single quotes.
    """
    code: list[str] = []
    expanded: list[str] = []
    closers = [""]  # what ends each of the quotes and parentheses that are open
    documents: list[re.Match[str]] = []  # here-documents that begin with the next line
    tokens = re.compile(_TOKEN)
    position = 0
    while match := tokens.match(text, position):
        token, position = match[0], match.end()
        in_double_quotes = closers[-1] == '"'
        follows_opening = code[-1:] == ["$("] or (code[-1:] == ["`"] and closers[-1] == "`")
        if token.startswith("\\"):
            token = "" if token == "\\\n" else _QUOTED
        elif token == closers[-1]:
            closers.pop()
        elif token in ("$(", "`", '"') or (token == "(" and not in_double_quotes):
            closers.append(")" if token.endswith("(") else token)
            in_double_quotes = token == '"'
        elif in_double_quotes:
            if match["end"]:  # it is no here-document, and may have taken the closing quote
                token, position = "<", match.start() + 1
        elif token == "'":
            position = _find(text, "'", position) + 1
        elif token == "#" and (position == 1 or text[position - 2] in " \t\n;" or follows_opening):
            position = _find(text, "[\n`]" if closers[-1] == "`" else "\n", position)
        elif match["end"]:
            documents.append(match)
        elif token == "\n":
            for document in documents:
                end = _find(text, rf"^\t*{document['end']}$", position)
                if not document["quote"]:
                    expanded.append(text[position:end].replace("\\$", ""))
                position = end
            documents.clear()
        code.append(_QUOTED if in_double_quotes else token)
        expanded.append(token)
    return "".join(code), "".join(expanded)


def _find(text: str, pattern: str, start: int) -> int:
    """Returns where the pattern next matches; the end of the text if nowhere."""
    match = re.compile(pattern, re.MULTILINE).search(text, start)
    return match.start() if match else len(text)
