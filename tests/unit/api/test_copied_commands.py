"""What the copy of a map or of a Slurm script runs."""

from __future__ import annotations

import asyncio
import random
import shlex
from pathlib import Path

import pytest

from depalma import items
from depalma.api import task_copies
from depalma.errors import Rejected
from depalma.model.images import IMAGE_COMMAND
from tests.support.seeds import SEED
from tests.unit.api.test_copies import Ctl, ctl, lab
from tests.unit.api.test_option_paths import Lab

__all__ = ["ctl", "lab"]
VALUES = ("a.txt", "d/e f.g", "it's", "$(x);", "", "_2=8", "{}", "a\nb", "ü", "'")


async def write_script(*lines: str) -> None:
    await asyncio.to_thread(Path("t.sh").write_text, "\n".join(["#!/bin/sh", *lines, 'echo "$@"\n']))


def what_runs(lab: Lab) -> object:
    """Hosts make the words of a task from these two alone."""
    return lab.newest().argv, lab.newest().arguments


def random_command(rng: random.Random, columns: int, *, has_headings: bool) -> str:
    pieces = ["--x", "{}", "{1}", f"{{{columns}}}", "{.}.csv", "{1/.}", "{-1}", "{#}", "{%}", "'a {} b'", "{other}"]
    words = " ".join(rng.choices(pieces + ["{c1}", f"{{c{columns}.}}"] * has_headings, k=rng.randrange(4)))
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
            options, rows = "--colsep ,", "::: a b.c,d,e"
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
    assert items.read(lab.newest().arguments.inline, 0) == b"_1=c _seq=3"


@pytest.mark.parametrize("command", ["echo {1} 7", "t.sh {1.} 7", "'echo {1} | head -7'"])
async def test_an_edit_of_the_shown_command_keeps_its_columns(lab: Lab, ctl: Ctl, bench, command: str) -> None:
    await write_script()
    await ctl(f"map {command} ::: a ::: b")
    line = (await bench.get("/v1/jobs/2"))["command_line"]
    await asyncio.to_thread(lab.client.post, "/v1/jobs/2/like", {"command_line": line.replace("7", "8")})
    copied = what_runs(lab)
    await ctl(f"map {command.replace('7', '8')} ::: a ::: b")
    assert copied == what_runs(lab)


async def test_what_the_copy_of_a_map_cannot_run_is_refused(ctl: Ctl, monkeypatch) -> None:
    await write_script()
    values = " ".join(f"{number:0400}" for number in range(500))  # enough bytes for a blob
    await ctl(f"map t.sh {{1}} ::: {values}")
    assert "only 1 column" in await ctl("submit --like 2 t.sh {2}", 5)
    assert "name it again" in await ctl("submit --like 2 --input abc", 5)
    await ctl("submit --like 2 t.sh {}")
    monkeypatch.setattr(task_copies, "MAX_REWRITTEN_BYTES", 1000)
    assert "use `depalmactl map`" in await ctl("submit --like 3 t.sh {.}", 5)
    await ctl("submit --like 3 t.sh --x {}")


@pytest.mark.parametrize(
    ("directive", "change"),
    [
        ("--array=1,3,5", "--array 3,5"),
        ("--array=1,2,5", "--array 0-2"),
        ("--array=1-3", "--array 1-9"),
        ("--time=5", "--array 0-0"),
        ("--time=5", "--hosts 2"),
    ],
)
async def test_a_slurm_script_gets_other_tasks_only_if_it_is_named_again(lab: Lab, ctl: Ctl, directive, change) -> None:
    await write_script(f"#SBATCH {directive}")
    await ctl("submit t.sh")
    assert "name the script again" in await ctl(f"submit --like 2 {change}", 5)
    for command in ("t.sh", "-- true"):
        await ctl(f"submit --like 2 {change} {command}")
        assert not lab.newest().tags


async def test_a_slurm_script_is_not_run_as_an_array_without_knowing_it(ctl: Ctl) -> None:
    await write_script("#SBATCH --time=5")
    await ctl("submit --array 1-5 t.sh")
    await ctl("submit --like 2 --array 2,4")
    for like in ("2", "2.3"):
        assert "--array" in await ctl(f"submit --like {like} t.sh", 5)
    await ctl("submit --like 2 --array 3-3 t.sh")


async def test_a_copy_says_what_its_slurm_script_does_not_learn(ctl: Ctl) -> None:
    await write_script("#SBATCH --time=5")
    await ctl("submit t.sh")
    assert "does not learn of the new --cpus and --timeout" in await ctl("submit --like 2 --cpus 2 --timeout 1h")
    for change in ("--cpus 2 t.sh", "--retries 2"):
        assert "does not learn" not in await ctl(f"submit --like 2 {change}")


async def test_the_tasks_of_a_slurm_array_show_their_indices_also_with_other_tags(ctl: Ctl, bench) -> None:
    await write_script("#SBATCH --array=1,2,5")
    await ctl("submit --output o t.sh")
    await ctl("submit --like 2 --tag mine")
    for job in (2, 3):
        assert [task["array_index"] for task in (await bench.get(f"/v1/jobs/{job}/tasks"))["tasks"]] == [1, 2, 5]
    assert "the task with the index 2 is 3.1" in await ctl("submit --input job:3.2 -- true")


@pytest.mark.parametrize(
    "options", ["", "--output o", "--cwd /tmp", "--checkpoint c", "--scratch 1M", "--project . --python /bin/python3"]
)
async def test_a_script_that_is_named_again_runs_where_its_job_ran(lab: Lab, ctl: Ctl, options: str) -> None:
    await write_script()
    await ctl(f"submit {options} t.sh")
    await ctl("submit --like 2 t.sh")
    assert bool(lab.newest().submit_directory) == (not options)


async def test_a_copy_with_a_limit_for_scratch_leaves_the_users_directory(lab: Lab, ctl: Ctl) -> None:
    await write_script()
    await ctl("submit t.sh")
    assert lab.newest().submit_directory
    await ctl("submit --like 2 --scratch 1G")
    assert lab.newest().submit_directory is None


async def test_a_copy_says_when_it_leaves_the_scratch_directory(lab: Lab, ctl: Ctl) -> None:
    await write_script()
    await ctl("submit --in-scratch t.sh")
    assert "may run in your own" in await ctl("submit --like 2 t.sh")
    assert "may run in your own" not in await ctl("submit --like 2 --in-scratch t.sh")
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
    names = "SLURM_CPUS_ON_NODE", "SLURM_JOB_CPUS_PER_NODE", "SLURM_CPUS_PER_TASK"
    for options, expected in {"": ["2", "2", "2"], "--cpus 1": ["1", "1", None], "--cpus 3": ["3", "3", "3"]}.items():
        await ctl(f"submit --like 2 {options} t.sh")
        assert list(map(lab.newest().env.get, names)) == expected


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
    [("-n 2", "-c 2"), ("-c 2", "-n 2"), ("--ntasks-per-node=2", "-n 1"), ("--mem=9M", "--mem-per-cpu=2M")],
)
async def test_an_edited_slurm_script_forgets_its_former_tasks(lab: Lab, ctl: Ctl, before: str, after: str) -> None:
    await write_script(f"#SBATCH {before}")
    await ctl("submit t.sh")
    await write_script(f"#SBATCH {after}")
    await ctl("submit --like 2 t.sh")
    copied = set(lab.newest().env)
    await ctl("submit t.sh")
    assert copied == set(lab.newest().env)


async def test_the_account_of_a_slurm_script_replaces_no_tag_of_the_user(lab: Lab, ctl: Ctl) -> None:
    await write_script("#SBATCH --account=old")
    await ctl("submit --tag mine t.sh")
    await write_script("#SBATCH --account=new")
    await ctl("submit --like 2 t.sh")
    assert lab.newest().tags == ("mine", "account:new")


async def test_a_literal_heading_is_not_replaced_in_silence(lab: Lab, ctl: Ctl) -> None:
    await ctl("map --literal-braces --header : -- echo {lr} {} ::: lr 1")
    assert "literal braces" in await ctl("submit --like 2 -- echo new {lr} {}", code=2)


async def test_a_copy_says_that_it_lacks_the_former_number_of_tasks(lab: Lab, ctl: Ctl) -> None:
    await write_script("#SBATCH -c 1")
    await ctl("sbatch -n 2 t.sh")
    assert "--ntasks=2" in await ctl("submit --like 2 t.sh")
    assert "--ntasks" not in await ctl("submit --like 3 t.sh")


async def test_an_edited_copy_in_an_image_says_what_it_has_guessed(lab: Lab, ctl: Ctl) -> None:
    job = {"kind": "command", "argv": [IMAGE_COMMAND], "image": {"reference": "tool:1", "digest": f"sha256:{'0' * 64}"}}
    job["image"]["platforms"] = [{"machine": "x86_64", "entry_point": ["/tool"], "command": ["train"]}]
    path = f"/v1/jobs/{(await asyncio.to_thread(lab.client.post, '/v1/jobs', job))['id']}/like"

    answer = await asyncio.to_thread(lab.client.post, path, {"command_line": "test out=$X"})
    assert "a shell runs the edited command" in answer["warning"]
    with pytest.raises(Rejected, match="only when alone"):
        await asyncio.to_thread(lab.client.post, path, {"command_line": f"{IMAGE_COMMAND} lr=2"})
