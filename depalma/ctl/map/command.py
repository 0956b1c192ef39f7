"""`map`: its options, and from them to a job."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Sequence
from contextlib import ExitStack
from math import ceil
from typing import TYPE_CHECKING, Any, BinaryIO, NamedTuple

import click
from msgspec.structs import replace

from depalma.client.routes import hosts, jobs, submissions
from depalma.client.submission.item_sources import (
    Items,
    Texts,
    combined,
    finds_local_files,
    header_note,
    items_of,
    local_files,
    texts_of,
)
from depalma.client.submission.job_inputs import split_own_inputs
from depalma.client.submission.tables import BadItems, Table
from depalma.ctl import failures
from depalma.ctl.command import PASS_THROUGH, CliCommand, command
from depalma.ctl.commands.submission.submit import announce
from depalma.ctl.commands.watching.wait import print_endings, wait_and_exit, watcher_for
from depalma.ctl.interruptions import attending
from depalma.ctl.map import joblog
from depalma.ctl.map.halt import parse_halt
from depalma.ctl.map.inputs import (
    SEPARATORS,
    csv_table,
    found_files,
    own_files_of,
    parse_colsep,
    separator,
    sources_of,
    table_of,
    take_own_inputs,
)
from depalma.ctl.map.tag_option import with_tag_told
from depalma.ctl.option_values import Parsed
from depalma.ctl.render.job_ending import exit_code
from depalma.ctl.render.output import show_rows
from depalma.ctl.render.text_format import count
from depalma.ctl.session import CliSession
from depalma.ctl.spec.command_words import Command, follows_dashes, job_spec, read_command
from depalma.ctl.spec.dry_run import show_trial
from depalma.ctl.spec.flags import OPTION_GROUPS, main_spec_options, spec_options
from depalma.ctl.spec.job_options import payload_of
from depalma.ctl.spec.post_job import post_job
from depalma.model.submission.item_names import by_text
from depalma.model.submission.map_rows import Row
from depalma.model.submission.map_template import (
    REPLACEMENT,
    Template,
    TemplateError,
    filled,
    with_positions,
)
from depalma.model.submission.shell_lines import SHELL_CHARACTERS, is_argument

if TYPE_CHECKING:
    from depalma.client.routes.json_types import TaskViewJson
    from depalma.ctl.map.printer import Printer

Options = dict[str, Any]
_PRINTING = ("prints", "keep_order", "tag_lines", "tagstring", "ungroup", "line_buffer")
_OPTION_GROUPS = {
    "Common options": OPTION_GROUPS["Common options"],
    "Arguments": (
        "--csv", "--arg-file", "--null", "--colsep", "--header", "--link", "--no-run-if-empty", "--literal-braces",
        "--open", "--each-file", "--by",
    ),
    "Following the job": (
        "--print", "--keep-order", "--tag-lines", "--tagstring", "--ungroup", "--line-buffer", "--eta", "--joblog",
        "--resume", "--resume-failed", "--halt",
    ),
    **{title: [one for one in flags if one not in ("--each-file", "--by")] for title, flags in OPTION_GROUPS.items()},
}  # fmt: skip
_SHELL_OPERATOR = re.compile(r"\|\|?|&&|2?>>?|<|2>&1|>.*\{.*\}.*|\S*\};")


class _Tasks(NamedTuple):
    """What is to run. Task `n` of the job is the item with `numbers[n]`, counted from 1."""

    items: Items
    numbers: Sequence[int]

    def of(self, index: int) -> tuple[Row, int]:
        """Returns the row of arguments of the task with this index, and the row's number."""
        return self.items.rows[self.numbers[index] - 1], self.numbers[index]

    def arguments(self) -> list[str]:
        """Returns the argument of each task to submit."""
        return self.items.arguments(self.numbers)


class _Map(CliCommand):
    """Takes `--tag` with and without a value."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Rewrites each `--tag` of GNU parallel, which takes no value, to `--tag-lines` before click parses them."""
        return super().parse_args(ctx, args if ctx.resilient_parsing else with_tag_told(ctx, args))


@command(
    "map",
    cls=_Map,
    context_settings=PASS_THROUGH,
    option_groups=_OPTION_GROUPS,
    main_options=main_spec_options("--data", "--output", "--max-running", "--retries", "--name", "--wait", "--print"),
    examples=(
        "depalmactl map 'gzip -k {}' ::: /data/*.log",
        "depalmactl map --project . 'python train.py --rate {}' ::: 0.1 0.01",
        "ls /data/*.png | depalmactl map --retries 2 'convert {} {.}.jpg'",
        "depalmactl map --input {} --output '*.gz' 'gzip -c {} > {/}.gz' ::: logs/*",
        "depalmactl map --each-file 'job:42/shards/*.txt' 'wc -w {}'",
        "depalmactl map --csv runs.csv './fit --rate {rate} --layers {layers}'",
        "depalmactl map --keep-order --tag './fit {1} {2}' ::: a b ::: 0.1 0.2",
        "depalmactl map -j 4 --joblog log --resume-failed ./fetch :::: urls.txt",
        "depalmactl map 'expr 2 \"*\" {}' ::: $(seq 100)",
    ),
)
@click.option(
    "--csv", metavar="FILE", help="Run a task for each row of this table. Its header names the columns: {rate}."
)
@click.option("-0", "--null", is_flag=True, help="Read arguments that end with NUL, as find -print0 writes them.")
@click.option(
    "-a",
    "--arg-file",
    "files",
    multiple=True,
    metavar="FILE",
    help="Read the arguments from this file. May be repeated.",
)
@click.option(
    "-C",
    "--colsep",
    type=Parsed("colsep", parse_colsep),
    metavar="REGEX",
    help="Split each argument into columns: {1}, {2} and so on.",
)
@click.option(
    "--header",
    type=click.Choice([":"]),
    metavar=":",
    help="Take the first argument of each list as its name: {lr} for ::: lr 0.1 0.01.",
)
@click.option(
    "--link", is_flag=True, help="Pair the lists of arguments instead of combining them. Shorter lists repeat."
)
@click.option(
    "-r", "--no-run-if-empty", "skip_empty", is_flag=True, help="Skip empty arguments, and succeed if none is left."
)
@click.option("--literal-braces", is_flag=True, help="Replace only {}, and leave other braces as they are.")
@click.option("--dry-run", "--dryrun", is_flag=True, help="Print the commands, but submit nothing.")
@click.option("--print", "prints", is_flag=True, help="Wait, and print the output of each task when it ends.")
@click.option("-k", "--keep-order", is_flag=True, help="Wait, and print the output in the order of the arguments.")
@click.option(
    "--tag-lines",
    is_flag=True,
    help="Wait, and print each line with its argument before it. --tag without a value does the same.",
)
@click.option("--tagstring", "--tag-string", metavar="TEXT", help="Like --tag-lines, but with this text, such as {/}.")
@click.option("-u", "--ungroup", is_flag=True, help="Wait, and print output as it comes.")
@click.option("--line-buffer", "--lb", is_flag=True, help="Wait, and print whole lines as they come.")
@click.option("--eta", "--progress", "--bar", is_flag=True, help="Wait, and show progress and time left on stderr.")
@click.option("--joblog", "log", metavar="FILE", help="Wait, and log each task that ends to this file. +FILE appends.")
@click.option("--resume", is_flag=True, help="Run only the commands that are not in the joblog.")
@click.option("--resume-failed", is_flag=True, help="Run only what the joblog does not list as succeeded.")
@click.option(
    "--halt", "--halt-on-error", type=Parsed("halt", parse_halt), metavar="WHEN",
    help="Wait, and stop early. WHEN is like now,fail=1 or soon,fail=20% or now,success=1.",
)  # fmt: skip
@spec_options("map")
@click.option(
    "--open", "is_open", is_flag=True, help="Keep the job open, so that `add` can add tasks until you `close` it."
)
@click.option("--wait", is_flag=True, help="Wait for the job and exit with its code.")
@click.argument("words", nargs=-1, required=True, metavar="'CMD {}' [::: A B C | :::: FILE…]", type=click.UNPROCESSED)
@click.pass_context
def map_command(ctx: click.Context, /, words: tuple[str, ...], **options: Any) -> None:
    """Run a command once for each argument, as one job.

    The arguments follow `:::`, or are the lines of the files after `::::`, or the lines of stdin.
    With `--csv`, they are the rows of a table, and with `--each-file`, files here or in the cluster.
    `--input {}` sends each task the local file that its argument names.

    `{}` stands for the argument. Without it, the argument goes at the end. `{.}` is the argument without its extension,
    `{/}` without its directory, and `{/.}` without both. `{//}` is its directory, `{#}` its number, `{%}` the slot.

    Several `:::` give all combinations, as `{1}`, `{2}` and so on. `:::+` pairs a list with the one before it.
    A command in quotes runs in a shell, where each argument is safely quoted. The options follow GNU parallel.
    """
    session = ctx.find_object(CliSession)
    assert session is not None
    options["prints"] = any(options[name] for name in _PRINTING)
    options["reuse"] |= options["no_reuse"]
    follows = bool(options["prints"] or options["log"] or options["halt"])
    waits = session.passes_job_code = options["wait"] or options["eta"] or follows
    _check_options(session, options, follows=follows)
    take_own_inputs(ctx)
    finds_later = bool(ctx.params["each_file"])
    given = _command(ctx, words)
    try:
        given, texts, tasks = _tasks(ctx, given, words[len(given.words) :], options)
    except (BadItems, TemplateError) as error:
        raise click.UsageError(str(error)) from error
    if not tasks.items.rows:
        session.narrate("there is no argument, so nothing was submitted")
        return
    upload = bool(tasks.numbers) and (options["reuse"] or not options["dry_run"])  # The leader compares the files.
    fields = given.fields() | {"columns": tasks.items.columns, "by": tasks.items.by}
    if texts.own_inputs:
        from depalma.client.transfers.own_files import beside_own_files

        ctx.params["inputs"] = tuple(beside_own_files(ctx.params["inputs"], texts.own_inputs, tasks.items))
        fields["each_file"] = own_files_of(session, texts.own_inputs, tasks.items, tasks.numbers, upload=upload)
    spec = job_spec(ctx, given, fields=fields, upload=upload)
    if finds_later:
        tasks = tasks._replace(numbers=())
    if not (tasks.numbers or finds_later):
        session.narrate(f"nothing is left to run by {options['log']}")
    elif options["dry_run"] and options["reuse"]:
        if tasks.numbers:
            spec |= {"arguments": payload_of(session, tasks.arguments()), "count": len(tasks.numbers)}
        show_trial(session, session.run(submissions.trial(spec)))
    elif options["dry_run"]:
        _print_commands(session, tasks)
    elif follows:
        with ExitStack() as stack:
            log = _open_log(stack, session, spec, options) if options["log"] else None
            sys.exit(_follow(session, spec, tasks, options, log))
    else:
        job = _submit(session, spec, tasks.arguments(), is_open=options["is_open"])
        announce(session, job, None if finds_later else len(tasks.numbers), waits=waits)
        if waits:
            wait_and_exit(session, [job], eta=options["eta"])


def _check_options(session: CliSession, options: Options, *, follows: bool) -> None:
    """Refuses options of `map` that cannot be combined. Errors: click.UsageError.

    `follows` says that this process follows the job task by task, for its output, a joblog or `--halt`.
    """
    resumes = options["resume"] or options["resume_failed"]
    for wrong, message in (
        (resumes and options["log"] in (None, "-"), "--resume and --resume-failed need --joblog FILE"),
        (follows and options["is_open"], "--open cannot go with --joblog, --halt or printed output"),
        (options["halt"] and texts_of((), options).own_inputs, "--halt cannot go with --input {} or --each-file"),
        (options["header"] and options["is_open"], "--open cannot go with --header"),
        (options["csv"] and options["is_open"], "--open cannot go with --csv"),
        (options["csv"] and options["colsep"], "--csv finds commas, semicolons and tabs itself; leave out --colsep"),
        (options["halt"] and options["gang"], "--halt cannot go with --gang"),
        ((resumes or options["halt"]) and options["after_each"], "--after-each cannot go with --resume or --halt"),
        (options["prints"] and session.structured, f"the tasks' output is printed, so not -o {session.output}"),
        (
            options["prints"] and (options["stdout"] or options["stderr"]),
            "output goes into files or is printed, not both",
        ),
        ("{%}" in (options["tagstring"] or ""), "--tagstring: {%} is not supported here"),
    ):
        if wrong:
            raise click.UsageError(message)


def _check_no_arguments(options: Options, *, has_arguments: bool) -> None:
    """Refuses beside `--each-file` other arguments, and the options that need them at once. Errors: UsageError."""
    is_local = finds_local_files(options["each_file"])
    has_inputs = not is_local and split_own_inputs(options["inputs"])[0]
    if has_arguments or has_inputs or any(options[one] for one in ("csv", "files", "colsep", "header", "null", "link")):
        raise click.UsageError("with --each-file the files are the arguments, so give no others, and no --input {}")
    prints_commands = options["dry_run"] and not options["reuse"]
    if not is_local and (prints_commands or any(options[name] for name in ("log", "halt", "is_open"))):
        raise click.UsageError(
            "--each-file finds its files later, so it cannot go with --joblog, --halt, --open, "
            "or --dry-run without --reuse"
        )


def _command(ctx: click.Context, words: Sequence[str]) -> Command:
    """Returns the command or script that stands before the first `:::`. Errors: click.UsageError if there is none."""
    at = separator(words)
    if not at and ctx.params["csv"]:
        raise click.UsageError("--csv takes the file, and the command follows: map --csv FILE 'CMD {name}'")
    if not at or not words[0].strip():
        raise click.UsageError(f"no command before '{words[0]}' (arguments that are commands run with 'eval {{}}')")
    if not follows_dashes(ctx):
        _refuse_shell_words(words[:at])
    return read_command(ctx, words[:at])


def _is_shell_line(words: Sequence[str]) -> bool:
    """Returns whether the words of a map's command are one line for a shell."""
    # In `map SEED=1 ::: ./a ./b`, the values are the programs that follow the assignment.
    with_place = words[0] if REPLACEMENT.search(words[0]) else words[0] + " {}"
    is_word = os.path.exists(words[0]) or is_argument(with_place)
    return len(words) == 1 and bool(SHELL_CHARACTERS.search(words[0])) and not is_word


def _tasks(ctx: click.Context, given: Command, words: Sequence[str], options: Options) -> tuple[Command, Texts, _Tasks]:
    """Reads the arguments in `words` or elsewhere, and leaves out those that a resumed joblog lists as done.

    Errors: click.UsageError, BadItems, TemplateError.
    """
    texts = texts_of(given.words, options)
    if options["each_file"]:
        _check_no_arguments(options, has_arguments=bool(words))
    if ctx.params["each_file"]:  # The leader finds the files. This row only lets the command be checked.
        table, texts = Table([("",)]), texts._replace(by="")
    else:
        table = local_files(options["each_file"]) if options["each_file"] else _table(ctx.obj, texts, words, options)
    typed = [with_positions(word, () if texts.literal_braces else table.names) for word in given.words]
    if not follows_dashes(ctx):
        _refuse_shell_words(typed)
    given = given._replace(is_shell_line=not given.script and _is_shell_line(typed))
    texts = texts._replace(is_line=given.is_shell_line)
    items = items_of(table, texts, may_have_names=not (options["is_open"] or options["halt"]))
    if options["tagstring"]:  # only to check its replacement strings
        Template([options["tagstring"]], replace(items.columns, literal_braces=False))
    if ctx.params["each_file"]:  # A task's index tells its number.
        items = items._replace(columns=replace(items.columns, in_rows=False))
    if options["is_open"] and items.columns.in_rows:
        raise click.UsageError("with --open a task has one argument, and no {#}")
    numbers: Sequence[int] = range(1, len(items.rows) + 1)
    if options["resume"] or options["resume_failed"]:
        commands = (items.template.shown(row, number) for number, row in enumerate(items.rows, 1))
        numbers = joblog.left_to_run(options["log"].removeprefix("+"), commands, failed_too=options["resume_failed"])
    return given, texts, _Tasks(items, numbers)


def _refuse_shell_words(words: Sequence[str]) -> None:
    """Refuses a shell operator that stands as a word of its own in the command.

    GNU parallel joins its words for a shell. Here `echo {} '>' out` would succeed and write nothing.
    """
    first = next((at for at, word in enumerate(words) if REPLACEMENT.search(word)), len(words))
    operator = next(filter(_SHELL_OPERATOR.fullmatch, words[max(first, 1) :]), None)
    if operator:
        raise click.UsageError(
            f"{operator!r} is ambiguous: for a shell, put the whole command in one pair of quotes; "
            "for a plain word, put -- before the command"
        )


def _table(session: CliSession, texts: Texts, words: Sequence[str], options: Options) -> Table:
    """Returns the rows of all lists and of the sheet together. Errors: click.UsageError, BadItems."""
    words = [*(word for name in options["files"] for word in ("::::", name)), *words]
    reads_stdin = options["csv"] == "-" or not (words or options["csv"]) or ("::::" in words and "-" in words)
    if options["stdin"] == "-" and reads_stdin:
        raise click.UsageError("stdin has the arguments here, so --stdin - is of no use: give them after ':::'")
    sources = sources_of(words, null=options["null"]) if words or not options["csv"] else []
    has_header = bool(options["header"])
    by_position = any(match["position"] for match in REPLACEMENT.finditer(texts.with_names()))
    is_one_list = sum(word in SEPARATORS for word in words) == 1
    if len(sources) > 1 and is_one_list and not (options["link"] or has_header or by_position):
        raise click.UsageError(
            "several files after one :::: are ambiguous: for their combinations, put :::: before each; "
            "for the lines of all, use cat FILE… | depalmactl map"
        )
    tables = [table_of(source, options["colsep"], has_header=has_header) for source in sources]
    if options["csv"]:
        tables.insert(0, csv_table(options["csv"], texts, tables))
    table = combined(tables, texts, link=options["link"], skip_empty=options["skip_empty"])
    if len(tables) == len(sources) == 1 and sources[0].file and not options["null"] and ("",) in table.rows:
        line = [value.strip() for value in sources[0].values].index("") + 1
        raise click.UsageError(f"{sources[0].file}, line {line} is empty; -r skips empty lines")
    if options["csv"] and (note := header_note(tables[0], texts)):
        session.narrate(note)
    return table


def _print_commands(session: CliSession, tasks: _Tasks) -> None:
    """Prints the command line that each task would run, for `--dry-run`."""
    lines = ((number, tasks.items.template.shown(tasks.items.rows[number - 1], number)) for number in tasks.numbers)
    if session.structured:
        show_rows(session, [{"number": number, "command": line} for number, line in lines], (), key="command")
    else:
        sys.stdout.buffer.writelines(f"{line}\n".encode("utf-8", "surrogateescape") for _, line in lines)
        sys.stdout.buffer.flush()


def _submit(session: CliSession, spec: Options, arguments: Sequence[str], *, is_open: bool) -> int:
    """Adds the tasks' arguments to `spec`, submits the job, and returns its id.

    An open job accepts more tasks later, and one with `--each-file` has no arguments yet.
    """
    if arguments:
        spec |= {"count": len(arguments), "arguments": payload_of(session, arguments)}
    spec |= {"open": True} if is_open else {}
    return post_job(session, spec)


def _open_log(stack: ExitStack, session: CliSession, spec: Options, options: Options) -> BinaryIO:
    """Opens the joblog, and tags the spec so that a later `--resume` finds the job.

    Errors: Failure, when resuming while an earlier job of this log still runs.
    """
    path, resumes = options["log"].removeprefix("+"), options["resume"] or options["resume_failed"]
    tag = joblog.tag_of(path)
    spec["tags"] = [*spec.get("tags", ()), tag]
    for job in session.run(jobs.job_page({"tag": tag}))["jobs"] if resumes else ():
        if job["finished_at"] is None:  # The same tasks would run twice at once.
            raise failures.Failure(f"job {job['id']} of {path} still runs; first: depalmactl cancel {job['id']}")
    return stack.enter_context(joblog.opened(path, append=resumes or path != options["log"]))


def _follow(session: CliSession, spec: Options, tasks: _Tasks, options: Options, log: BinaryIO | None) -> int:
    """Submits the job of a map, and follows it task by task to print output, write the joblog and apply `--halt`.

    Returns the exit code of `map`.

    Errors: Failure if the job has succeeded but some of its output could not be printed.
    """
    from depalma.ctl.map.follower import Follower

    def write_log(task: TaskViewJson, printed_bytes: int) -> None:
        """Appends an ended task's line to the joblog, and flushes it for a `--resume` after a crash."""
        assert log is not None
        row, number = tasks.of(task["index"])
        log.write(joblog.line(number, task, tasks.items.template.shown(row, number), printed_bytes))
        log.flush()

    arguments = tasks.arguments()
    # With --halt, only as many tasks are submitted as can run at once. The follower adds the others one by one.
    first = arguments[: _at_once(session, options)] if options["halt"] else arguments
    job = _submit(session, spec, first, is_open=len(first) < len(arguments))
    with attending(session, job, needs_us=bool(log or options["halt"])):
        if not arguments:  # of --each-file, which the leader finds
            first = arguments = found_files(session, job)
            tasks = _Tasks(tasks.items._replace(rows=[(path,) for path in arguments]), range(1, len(arguments) + 1))
        printer = _printer(session, tasks, options) if options["prints"] else None
        owns_stdout = not printer and options["log"] != "-"
        if owns_stdout:
            announce(session, job, len(arguments), waits=True)
        with watcher_for(session, eta=options["eta"], may_draw=owns_stdout) as watcher:
            follower = Follower(
                session, job, arguments, len(first), halt=options["halt"], printer=printer, watcher=watcher,
                keep_order=options["keep_order"] and not options["ungroup"], log=write_log if log else None,
            )  # fmt: skip
            view = follower.follow()
    print_endings(session, [view])
    if left := len(arguments) - follower.submitted:
        session.narrate(f"{count(left, 'argument')} got no task")
    if follower.halted_with is None:
        code = exit_code(session, view) or (failures.FAILED if left else 0)
    else:
        code = follower.halted_with
    if not code and printer and printer.incomplete:
        raise failures.Failure(f"output of {count(len(printer.incomplete), 'task')} of job {job} is missing")
    return code


def _at_once(session: CliSession, options: Options) -> int:
    """Returns how many tasks can run at once at most."""
    if options["max_running"]:
        return int(options["max_running"])
    slots = sum(host["slots"] for host in session.run(hosts.hosts()))
    return max(1, ceil(slots / float(options["cpus"] or 1)))


def _printer(session: CliSession, tasks: _Tasks, options: Options) -> Printer:
    """Returns the printer of the tasks' output that the options of GNU parallel ask for."""
    from depalma.ctl.map.printer import Printer

    columns = tasks.items.columns
    whole = by_text(tasks.items.by, columns) if columns.mixed else "{}"  # A group has only some of the cells.
    tag = "" if options["ungroup"] else (options["tagstring"] or whole * options["tag_lines"]).replace("\\t", "\t")
    return Printer(
        session,
        lambda index: filled(tag, *tasks.of(index), columns.names) + "\t" if tag else "",
        live=options["ungroup"] or (options["line_buffer"] and not options["keep_order"]),
        whole_lines=options["line_buffer"],
    )
