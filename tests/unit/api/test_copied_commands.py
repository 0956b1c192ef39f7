"""What the copy of a map or of a Slurm script runs."""

from __future__ import annotations

import asyncio
import random
import re
import shlex
from pathlib import Path

import pytest

from depalma import items
from depalma.ctl.map.command import _SHELL_OPERATOR
from depalma.errors import Rejected
from depalma.model.data.submit_directory import may_run_at_caller
from depalma.model.software.images import IMAGE_COMMAND
from depalma.model.submission.arrays import indices_of
from depalma.model.submission.slurm_scripts import array_index, job_variables
from depalma.model.submission.typed_commands import SCRIPT_START, argv_of
from tests.support.seeds import SEED
from tests.unit.api.test_copies import Ctl, ctl, lab
from tests.unit.api.test_option_paths import Lab

__all__ = ["ctl", "lab"]
VALUES = ("a.txt", "d/e f.g", "it's", "$(x);", "", "_2=8", "{}", "a\nb", "ü", "'")


async def write_script(*lines: str) -> None:
    await asyncio.to_thread(Path("t.sh").write_text, "\n".join(["#!/bin/sh", *lines, 'echo "$@"\n']))


def what_runs(lab: Lab) -> list[list[str]]:
    """Returns the program and arguments of each task of the newest job, whose arguments are few."""
    spec = lab.newest()
    return [
        argv_of(spec, spec.arguments and items.read(spec.arguments.inline, place).decode(), index, "1")
        for place, index in enumerate(indices_of(spec))
    ]


async def edit(lab: Lab, text: str, job: int | str = 2, path: str = "like", **more: object) -> dict:
    """Asks for the copy of a job with an edited command, as the page does."""
    return await asyncio.to_thread(lab.client.post, f"/v1/jobs/{job}/{path}", {"command_line": text, **more})


def random_command(rng: random.Random, columns: int, *, has_headings: bool) -> str:
    pieces = ["--x", "{}", "{1}", f"{{{columns}}}", "{.}.csv", "{1/.}", "{-1}", "{#}", "{%}", "'a {} b'"]
    pieces += ["{other}"] * (not has_headings)
    words = " ".join(["{}", *rng.choices(pieces + ["{c1}", f"{{c{columns}.}}"] * has_headings, k=rng.randrange(3))])
    shell_line = shlex.quote(f"cd . && echo {words}")
    return rng.choice([f"t.sh {words}", f"-- echo {words}", f"""-- bash -c 'echo "$@"' sh {words}""", shell_line])


async def test_a_copy_runs_what_a_new_map_of_its_command_runs(lab: Lab, ctl: Ctl) -> None:
    rng = random.Random(SEED)
    await write_script()
    for _ in range(25):
        columns, has_headings = rng.randint(1, 3), rng.random() < 0.3
        options = "--header :" * has_headings
        lists = ([f"c{place + 1}"] * has_headings + rng.sample(VALUES, 2) for place in range(columns))
        rows = " ".join(f"::: {shlex.join(values)}" for values in lists)
        if not has_headings and rng.random() < 0.3:
            options, rows = "--colsep ,", "::: a,,f b.c,d,e"
        earlier, *commands = (random_command(rng, columns, has_headings=has_headings) for _ in range(4))
        await ctl(f"map {options} {earlier} {rows}")
        for command in commands:
            await ctl(f"submit --like last {command}")
            copied = what_runs(lab)
            await ctl(f"map {options} {command} {rows}")
            assert copied == what_runs(lab), (command, rows)


@pytest.mark.parametrize("chosen", ["2.2", "2 --array 2-2"])
async def test_a_chosen_task_keeps_the_number_of_its_row(lab: Lab, ctl: Ctl, chosen: str) -> None:
    await ctl("map echo ::: a b c")
    await ctl(f"submit --like {chosen} -- echo {{#}}")
    assert what_runs(lab) == [["echo", "3"]]


@pytest.mark.parametrize("command", ["echo {1} 7", "t.sh {1.} 7", "'echo {1} | head -7'"])
async def test_an_edit_of_the_shown_command_keeps_its_columns(lab: Lab, ctl: Ctl, bench, command: str) -> None:
    await write_script()
    await ctl(f"map {command} ::: a ::: b")
    line = (await bench.get("/v1/jobs/2"))["command_line"]
    await asyncio.to_thread(lab.client.post, "/v1/jobs/2/like", {"command_line": line.replace("7", "8")})
    copied = what_runs(lab)
    await ctl(f"map {command.replace('7', '8')} ::: a ::: b")
    assert copied == what_runs(lab)


async def test_what_the_copy_of_a_map_cannot_run_is_refused(ctl: Ctl) -> None:
    await write_script()
    values = " ".join(f"{number:0400}" for number in range(500))  # enough bytes for a blob
    await ctl(f"map t.sh {{1}} ::: {values}")
    assert "only 1 column" in await ctl("submit --like 2 t.sh {2}", 5)
    await ctl("submit --like 2 t.sh {.}")


def told(lab: Lab, *names: str) -> list[str | None]:
    """Returns variables of Slurm that the hosts give the script of the newest job."""
    variables = lab.newest().env | job_variables(lab.newest())
    return [variables.get(f"SLURM_{name}") for name in names]


def slurm_indices(lab: Lab) -> list[int]:
    spec = lab.newest()
    return [array_index(spec, spec.first_index + position) for position in range(spec.count)]


@pytest.mark.parametrize(
    ("directive", "change", "indices", "size"),
    [
        ("--array=1,3,5", "2 --array 3,5", [3, 5], "3"),
        ("--array=1,3,5", "2.1", [3], "3"),
        ("--array=1,2,5", "2 --array 0-2", [0, 1, 2], "3"),
        ("--array=1,2,5", "2 t.sh", [1, 2, 5], "3"),
        ("--array=1-3", "2 --array 1-4", [1, 2, 3, 4], "4"),
        ("--array=1-3", "2 --array 2-3", [2, 3], "3"),
        ("--array=1-3", "2 --array 2-3 t.sh", [2, 3], "2"),
        ("--array=1-3 -N2", "2.3", [2, 2], "3"),
        ("--array=1-3 -N2", "2 --array 4-5 --hosts 2", [4, 4, 5, 5], "2"),
        ("--time=5", "2 --array 0-0", [0], "1"),
    ],
)
async def test_the_copy_of_a_slurm_script_takes_any_array(lab: Lab, ctl: Ctl, bench, directive, change, indices, size):
    for host in ("h1", "h2"):
        bench.host_up(host)
    await write_script(f"#SBATCH {directive}")
    await ctl("submit t.sh")
    await ctl(f"submit --like {change}")
    assert (slurm_indices(lab), told(lab, "ARRAY_TASK_COUNT")) == (indices, [size])


async def test_a_slurm_script_that_is_named_again_keeps_the_array_of_its_job(lab: Lab, ctl: Ctl) -> None:
    await write_script("#SBATCH --time=5")
    await ctl("sbatch --array 1,2,5 t.sh")
    for like, indices in {"2": [1, 2, 5], "2.2": [5]}.items():
        await ctl(f"submit --like {like} t.sh")
        assert (slurm_indices(lab), told(lab, "ARRAY_TASK_COUNT")) == (indices, ["3"])
    await ctl("submit --like 2 -- true")
    assert not lab.newest().tags
    assert "PATH" in lab.newest().slurm_script.exported


async def test_a_stored_slurm_script_learns_what_its_copy_changes(lab: Lab, ctl: Ctl) -> None:
    await write_script("#SBATCH --time=5 --mem-per-cpu=9 -n 2 -c 2 --gpus-per-node=2")
    await ctl("submit t.sh")
    names = "DEPALMA_LIMIT_S", "MEM_PER_NODE", "MEM_PER_CPU", "CPUS_PER_TASK", "GPUS_PER_NODE", "GPUS_ON_NODE"
    assert told(lab, *names) == ["300", None, "9", "2", "2", "2"]
    await ctl("submit --like 2 --timeout 1h --memory 1G --cpus 8 --gpus 4")
    assert told(lab, *names) == ["3600", "1024", None, "4", "4", "4"]


async def test_a_slurm_script_that_0_7_has_stored_is_copied_as_it_is_or_replaced(lab: Lab, ctl: Ctl) -> None:
    old = {"kind": "command", "argv": ["t.sh"], "script": True, "inputs": {"inline": "dGFy"}, "count": 4}
    old |= {"slurm_script": {"path": "t.sh"}, "env": {"SLURM_CPUS_ON_NODE": "1", "SLURM_DEPALMA_LIMIT_S": "0"}}
    await asyncio.to_thread(lab.client.post, "/v1/jobs", old)
    await ctl("submit --like 2 --timeout 1h --array 1-2")
    assert (lab.newest().script, lab.newest().env["SLURM_DEPALMA_LIMIT_S"]) == (True, "3600")
    advice = "change --cpus and --array of this Slurm job, give the script again: `depalmactl submit --like 2 SCRIPT`"
    assert advice in await ctl("submit --like 2 --cpus 2 --array 0-9", 5)
    assert "name it again" in await ctl("submit --like 2 --input abc", 5)
    await write_script("#SBATCH -c 2")
    await ctl("submit --like 2 t.sh")
    assert told(lab, "CPUS_ON_NODE", "ARRAY_TASK_COUNT") == ["2", "4"]


async def test_a_slurm_script_gets_the_variables_of_the_shell_that_names_it(lab: Lab, ctl: Ctl, monkeypatch) -> None:
    def seen() -> list[str | None]:
        return list(map(lab.newest().env.get, ("GONE", "CHANGED", "NAMED")))

    await write_script("#SBATCH --time=5")
    for name in ("GONE", "CHANGED", "NAMED"):
        monkeypatch.setenv(name, "old")
    for command in ("submit --env NAMED=mine", "sbatch --export=ALL,NAMED=mine"):
        await ctl(f"{command} t.sh")
        assert seen() == ["old", "old", "mine"]
    monkeypatch.delenv("GONE")
    monkeypatch.setenv("CHANGED", "new")
    await ctl("submit --like 2")
    assert seen() == ["old", "old", "mine"]
    for like in (2, 3, 5):
        await ctl(f"submit --like {like} t.sh")
        assert seen() == [None, "new", "mine"]


async def test_the_tasks_of_a_slurm_array_show_their_indices_also_with_other_tags(ctl: Ctl, bench) -> None:
    await write_script("#SBATCH --array=1,2,5")
    await ctl("submit --output o t.sh")
    await ctl("submit --like 2 --tag mine")
    for job in (2, 3):
        assert [task["array_index"] for task in (await bench.get(f"/v1/jobs/{job}/tasks"))["tasks"]] == [1, 2, 5]


@pytest.mark.parametrize(
    "options", ["", "--output o", "--cwd /tmp", "--checkpoint c", "--scratch 1M", "--project . --python /bin/python3"]
)
async def test_a_script_that_is_named_again_runs_where_its_job_ran(lab: Lab, ctl: Ctl, options: str) -> None:
    await write_script()
    await ctl(f"submit {options} t.sh")
    await ctl("submit --like 2 t.sh")
    assert may_run_at_caller(lab.newest()) == (not options)


async def test_a_copy_with_a_limit_for_scratch_leaves_the_users_directory(lab: Lab, ctl: Ctl) -> None:
    await write_script()
    await ctl("submit t.sh")
    assert lab.newest().submit_directory
    await ctl("submit --like 2 --scratch 1G")
    assert lab.newest().submit_directory is None


async def test_a_copy_of_a_script_stays_in_the_scratch_directory(lab: Lab, ctl: Ctl) -> None:
    await write_script()
    await ctl("submit --in-scratch t.sh")
    assert "runs in a scratch directory" in await ctl("submit --like 2 t.sh")
    assert lab.newest().submit_directory is None


@pytest.mark.parametrize("rows", ["::: a", "::: a ::: b"])
@pytest.mark.parametrize("command", ["t.sh 7 {1} {}", "-- grep -E a{7}", "'echo 7 {#} {} | wc'"])
async def test_literal_braces_stay_literal_in_a_copy(lab: Lab, ctl: Ctl, command: str, rows: str) -> None:
    await write_script()
    await ctl(f"map --literal-braces {command} {rows}")
    await ctl(f"submit --like 2 {command.replace('7', '8')}")
    copied = what_runs(lab)
    await ctl(f"map --literal-braces {command.replace('7', '8')} {rows}")
    assert copied == what_runs(lab)


async def test_a_script_that_has_left_slurm_takes_any_array(ctl: Ctl) -> None:
    await write_script("#SBATCH --time=5")
    await ctl("submit t.sh")
    await write_script()
    await ctl("submit --like 2 t.sh")
    assert "Slurm" not in await ctl("submit --like 3 --array 0-4 --cpus 2")


async def test_a_slurm_script_that_is_named_again_learns_the_cpus_of_the_copy(lab: Lab, ctl: Ctl) -> None:
    await write_script("#SBATCH --time=5")
    await ctl("submit --cpus 2 t.sh")
    names = "CPUS_ON_NODE", "JOB_CPUS_PER_NODE", "CPUS_PER_TASK"
    for options, expected in {"": ["2", "2", "2"], "--cpus 1": ["1", "1", None], "--cpus 3": ["3", "3", "3"]}.items():
        await ctl(f"submit --like 2 {options} t.sh")
        assert told(lab, *names) == expected


async def test_a_slurm_script_that_is_named_again_keeps_the_users_tags(lab: Lab, ctl: Ctl) -> None:
    await write_script("#SBATCH --array=1,2,5")
    await ctl("submit --tag mine t.sh")
    for options, expected in {"": ("mine",), "--tag other": ("other",)}.items():
        await ctl(f"submit --like 2 --array 1-2 {options} t.sh")
        assert lab.newest().tags == expected


async def test_the_copy_of_a_task_of_a_slurm_array_shows_its_index(ctl: Ctl, bench) -> None:
    await write_script("#SBATCH --array=1,3,7")
    await ctl("submit t.sh")
    for copy, (like, index) in enumerate({"2.0": 1, "2.1": 3, "4": 3, "4.1": 3}.items(), 3):
        await ctl(f"submit --like {like}")
        assert [task["array_index"] for task in (await bench.get(f"/v1/jobs/{copy}/tasks"))["tasks"]] == [index]


async def test_a_slurm_array_over_several_nodes_can_be_named_again(lab: Lab, ctl: Ctl, bench) -> None:
    for host in ("h1", "h2"):
        bench.host_up(host)
    await write_script("#SBATCH --array=1-3", "#SBATCH --nodes=2")
    await ctl("submit t.sh")
    for options, expected in {"": (2, 1, 6), "--array 2-2": (2, 2, 2), "--array 0-1": (2, 0, 4)}.items():
        await ctl(f"submit --like 2 {options} t.sh")
        assert (lab.newest().hosts, lab.newest().first_index, lab.newest().count) == expected
    await write_script("#SBATCH --nodes=2")
    assert "give the array too" in await ctl("submit --like 2 t.sh", 5)
    assert "give the array too" in await ctl("submit --like 2 --hosts 2 -- true", 5)


@pytest.mark.parametrize(("options", "pattern"), [("", "[0-9]{4}"), ("--literal-braces", "A{1}")])
async def test_a_count_in_a_pattern_is_no_place_for_a_tasks_value(
    lab: Lab, ctl: Ctl, options: str, pattern: str
) -> None:
    await ctl(f"map {options} -- grep -E {pattern} {{}} ::: a b")
    await ctl(f"submit --like 2.1 -- grep -E {pattern} c")
    assert (lab.newest().argv, lab.newest().arguments) == (("grep", "-E", pattern, "c"), None)


@pytest.mark.parametrize(
    ("before", "after"),
    [("-n 2", "-n 1 -c 2"), ("-c 2", "-n 2"), ("--ntasks-per-node=2", "-n 2"), ("--mem=9M", "--mem-per-cpu=2M")],
)
async def test_an_edited_slurm_script_forgets_its_former_tasks(lab: Lab, ctl: Ctl, before: str, after: str) -> None:
    await write_script(f"#SBATCH {before}")
    await ctl("submit t.sh")
    await write_script(f"#SBATCH {after}")
    await ctl("submit --like 2 t.sh")
    copied = job_variables(lab.newest()).keys()
    await ctl("submit t.sh")
    assert copied == job_variables(lab.newest()).keys()


async def test_the_account_of_a_slurm_script_replaces_no_tag_of_the_user(lab: Lab, ctl: Ctl) -> None:
    await write_script("#SBATCH --account=old")
    await ctl("submit --tag mine t.sh")
    await write_script("#SBATCH --account=new")
    await ctl("submit --like 2 t.sh")
    assert lab.newest().tags == ("mine", "account:new")


async def test_a_literal_heading_stays_literal(lab: Lab, ctl: Ctl) -> None:
    await ctl("map --literal-braces --header : -- echo {lr} {} ::: lr 1")
    await ctl("submit --like 2 -- echo new {lr} {}")
    assert what_runs(lab) == [["echo", "new", "{lr}", "1"]]


async def test_a_copy_does_not_lose_the_former_number_of_tasks(ctl: Ctl) -> None:
    await write_script("#SBATCH -c 1")
    await ctl("sbatch -n 2 t.sh")
    assert "--ntasks=2" in await ctl("submit --like 2 t.sh", 5)


async def test_edited_words_in_an_image_go_to_its_entry_point(lab: Lab, ctl: Ctl) -> None:
    job = {"kind": "command", "argv": [IMAGE_COMMAND], "image": {"reference": "tool:1", "digest": f"sha256:{'0' * 64}"}}
    job["image"]["platforms"] = [{"machine": "x86_64", "entry_point": ["/tool"], "command": ["train"]}]
    path = f"/v1/jobs/{(await asyncio.to_thread(lab.client.post, '/v1/jobs', job))['id']}/like"

    await edit(lab, "lr=2 layers=[1,2] \\\n ~db --fast")
    assert what_runs(lab) == [["lr=2", "layers=[1,2]", "~db", "--fast"]]
    with pytest.raises(Rejected, match="no program"):
        await edit(lab, "lr=2 > out")
    with pytest.raises(Rejected, match="only when alone"):
        await asyncio.to_thread(lab.client.post, path, {"command_line": f"{IMAGE_COMMAND} lr=2"})


async def test_whatever_is_typed_comes_back_and_its_copy_runs_the_same(lab: Lab, ctl: Ctl, bench) -> None:
    rng = random.Random(SEED)
    pieces = [*VALUES, *' \t\n"\\$*#~|=', "{1}", "{.}", "{#}", "{lr}", "A=1", "exec ", "$1", "<<E", "x" * 12_000]
    await write_script()
    for _ in range(40):
        words = ["".join(rng.choices(pieces, k=rng.randrange(4))) for _ in range(rng.randint(1, 3))]
        line = f"{rng.choice(['echo', 'exec echo', 'A=1 env', ' cd .;'])} {' '.join(words).replace('<<', '')}"
        typed = rng.choice([[line], ["t.sh", *words], [rng.choice(["echo", "A=1", "sh"]), "-c", *words]])
        verb, rows = rng.choice([("submit", ""), ("map", "::: a 'b c'"), ("map --header :", '::: lr 1 ::: n "\'" 3')])
        if typed[0] == "t.sh" and verb != "submit" and any(map(_SHELL_OPERATOR.fullmatch, words)):
            continue  # Without `--`, a map refuses a word that may be meant for a shell.
        if typed == [line] and verb != "submit" and re.search(r"\$\{?[1-9@*]", line):
            continue  # The line of a map has no arguments.
        await ctl(f"{verb} {'--' * (typed[0] != 't.sh')} {shlex.join(typed)} {rows}")
        job, ran = await bench.get("/v1/jobs/last"), what_runs(lab)
        (listed,) = (one for one in (await bench.get("/v1/jobs?limit=1000"))["jobs"] if one["id"] == job["id"])

        assert listed["command"] == job["command_line"]
        assert ([job["command_line"]] if typed == [line] else shlex.split(job["command_line"])) == typed
        await ctl(f"submit --like {job['id']}")
        assert what_runs(lab) == ran
        await edit(lab, job["command_line"], job["id"])
        assert what_runs(lab) == ran, typed
        assert (await bench.get("/v1/jobs/last"))["command_line"] == job["command_line"]


@pytest.mark.parametrize("command", ["-- fit {1} {2}", "'fit {1} {2}'"])
async def test_values_that_replace_the_braces_of_a_map_get_no_former_ones_appended(lab: Lab, ctl: Ctl, command) -> None:
    await ctl(f"map {command} ::: a b ::: c")
    await ctl("submit --like 2.1")
    assert "would run the same" in await ctl("submit --like 2 -- fit x y", code=5)
    await edit(lab, "fit x y", 3)
    assert what_runs(lab) in ([["fit", "x", "y"]], [["bash", "-c", "fit x y"]])


async def test_values_are_appended_only_in_the_whole_copy_of_a_map_that_appends_them(lab: Lab, ctl: Ctl) -> None:
    await ctl("map gzip ::: a b")
    await edit(lab, "gzip -9")
    assert what_runs(lab) == [["gzip", "-9", "a"], ["gzip", "-9", "b"]]
    await edit(lab, "gzip c", task=1)
    assert what_runs(lab) == [["gzip", "c"]]


async def test_braces_that_an_edit_puts_within_quotes_get_values_only_on_request(lab: Lab, ctl: Ctl) -> None:
    await ctl("map -- fit {} ::: a")
    await edit(lab, """fit 5 '{"x": {}}'""")
    assert what_runs(lab) == [["fit", "5", '{"x": {}}']]
    with pytest.raises(Rejected, match="within quotes"):
        await edit(lab, "fit {} '{}'")
    await edit(lab, """fit {} '{"x": {}}'""", fills_quotes=True)
    assert what_runs(lab) == [["fit", "a", '{"x": a}']]
    await edit(lab, """fit '{"y": {}}'""", "last")
    assert what_runs(lab) == [["fit", '{"y": a}']]


@pytest.mark.parametrize("text", ["fit {1..3} ~", """fit "it's" (a)""", "fit 'a b' {} > log", "fit '{}'"])
@pytest.mark.parametrize("typed", ["submit -- fit 1", "map -- fit 'x {}' ::: a"])
async def test_the_command_line_that_the_page_shows_makes_the_same_copy(lab: Lab, ctl: Ctl, typed, text) -> None:
    await ctl(typed.replace("map", "map --literal-braces"))
    await edit(lab, text)
    of_the_page = what_runs(lab)
    await ctl(f"submit --like 2 -- {shlex.join((await edit(lab, text, path='like?dry_run=1'))['like_words'])}")
    assert what_runs(lab) == of_the_page


async def test_a_copy_that_names_its_stored_script_gets_no_warning(ctl: Ctl) -> None:
    await write_script()
    await ctl("submit t.sh 1")
    assert "warning" not in await ctl("submit --like 2 -- t.sh 2")


async def test_the_dry_run_of_a_copy_says_what_its_first_task_runs(lab: Lab, ctl: Ctl) -> None:
    await ctl("map --header : -- fit {lr} ::: lr 'a b' c")
    assert (await edit(lab, "fit {lr} {#} | wc", path="like/trial"))["command_line"] == "fit 'a b' 1 | wc"
    assert "fit c" in await ctl("submit --like 2.1 --dry-run")


async def test_a_copy_runs_the_line_of_its_preview_or_is_refused(lab: Lab, ctl: Ctl) -> None:
    await ctl("map -- fit {} ::: a b")
    preview = await edit(lab, "fit 1 {}", path="like?dry_run=1")
    assert preview["line"] == "fit 1 a"
    with pytest.raises(Rejected, match="has changed"):
        await edit(lab, "fit 2 {}", path=f"like?shown={preview['digest']}")
    assert (await edit(lab, "fit 1 {}", path=f"like?shown={preview['digest']}"))["id"] == 3


async def test_any_script_is_edited_but_for_what_only_the_client_reads(lab: Lab, ctl: Ctl) -> None:
    await write_script("#SBATCH -c 2")
    await ctl("submit t.sh")
    assert (await edit(lab, "t.sh", path="like?dry_run=1"))["script_text"] == '#!/bin/sh\n#SBATCH -c 2\necho "$@"\n'
    for text in ("#SBATCH -c 3\ntrue", "true\n#SBATCH -c 2", "#SBATCH -c 2\n# /// script\n#\n# ///\n"):
        with pytest.raises(Rejected, match="read only by depalmactl"):
            await edit(lab, "t.sh", script_text=text)
    await edit(lab, "t.sh", script_text=(text := "#!/bin/python3\n#SBATCH -c 2\nprint(1)"))
    assert (await edit(lab, "t.sh", 3, path="like?dry_run=1"))["script_text"] == text


@pytest.mark.parametrize("script", [{"name": ".."}, {"name": "a/b"}, {"name": "a", "place": "../a"}, {"name": ""}])
async def test_a_script_lies_in_the_scratch_directory(bench, script: dict) -> None:
    await bench.post("/v1/jobs", {"kind": "command", "argv": ["a"], "script": script}, 400)


@pytest.mark.parametrize(
    ("typed", "text", "runs"),
    [
        ("-- fit 1", """fit  "a \\$b" 'c|d' \\\n e\n""", ["fit", "a $b", "c|d", "e"]),
        ("-- fit 1", "fit 2 > log", ["bash", "-c", "fit 2 > log"]),
        ("-- fit 1", "fit\nfit", ["bash", "-c", "fit\nfit"]),
        ("-- fit 1", "SEED=2 fit", ["bash", "-c", "SEED=2 fit"]),
        ("'fit 1'", "exit 2", ["bash", "-c", "exit 2"]),
        ("'fit 1'", "fit &> log", ["bash", "-c", "fit &> log"]),
        ("'fit &> log'", "fit", ["bash", "-c", "fit"]),
        ("t.sh 1", "t.sh 2", [*SCRIPT_START, "t.sh", "2"]),
        ("t.sh 1", "t.sh|wc", ["bash", "-c", f"{shlex.join(SCRIPT_START)} t.sh|wc"]),
        ("t.sh 1", "fit t.sh", ["fit", "t.sh"]),
    ],
)
async def test_a_line_stays_one_and_words_stay_words_unless_they_need_a_shell(lab: Lab, ctl: Ctl, typed, text, runs):
    await write_script()
    await ctl(f"submit {typed}")
    await edit(lab, text)
    assert what_runs(lab) == [runs]


async def test_a_shell_among_the_words_of_a_request_stays_a_word(lab: Lab, bench) -> None:
    await asyncio.to_thread(lab.client.post, "/v1/jobs", {"kind": "command", "argv": ["/bin/sh", "-c", "a | b"]})
    assert (await bench.get("/v1/jobs/2"))["command"] == "/bin/sh -c 'a | b'"
    assert what_runs(lab) == [["/bin/sh", "-c", "a | b"]]


@pytest.mark.parametrize(
    "fields",
    [
        {"line": "a", "argv": ["b"]},
        {"line": "a\0"},
        {"line": "a" * 131_073},
        {"script": True},
        {"kind": "function", "function": "m:f", "line": "a"},
        {"argv": ["a"], "columns": {"count": 2}},
        {"argv": ["a"], "columns": {"count": 10**9, "in_rows": True}},
        {"argv": ["a"], "columns": {"names": ["n" * 10_000] * 20}},
        {"argv": ["a", "{2}"], "columns": {}, "open": True, "count": 0},
        {"line": "a {port:other}", "ports": ["web"]},
    ],
)
async def test_a_command_that_cannot_run_is_refused(lab: Lab, fields: dict) -> None:
    for path in ("/v1/jobs", "/v1/trials"):
        with pytest.raises(Rejected) as refusal:
            await asyncio.to_thread(lab.client.post, path, {"kind": "command", **fields})
        assert refusal.value.code == "bad_field"
