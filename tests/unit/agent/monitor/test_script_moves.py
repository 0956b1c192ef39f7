"""Which scripts seem to move files into the checkpoint directory."""

import random

import pytest

from depalma.agent.monitor.script_moves import moves_into

MOVES = [
    "train; mv new ckpt/state",
    'mv new "ckpt/state of $(date +"%F %T")"',
    "mv new ckpt/$((STEP + 1))",
    "DIR=`realpath ckpt`; mv new $DIR",
    'cp -r out/* "$DEPALMA_CHECKPOINT" 2>/dev/null || true',
    "export DIR=$PWD/ckpt\nFILE=${DIR}/state\n( train && /bin/mv new $FILE ) | tee log",
    "rsync -a out/ \\\n  ./ckpt/  # the save",
]
OTHER_LINES = [
    "cp ckpt/model result",
    "cp -r data $TMPDIR; train ckpt",
    "mv last best.ckpt >>ckpt/log",
    "trap 'mv new ckpt' EXIT",
    "# mv new ckpt",
    "mv )",
]


@pytest.mark.parametrize("line", MOVES + OTHER_LINES)
def test_a_move_is_found_whatever_lines_stand_around_it(line):
    choices = random.Random(line).choices
    for count in range(20):
        script = "\n".join([*choices(OTHER_LINES, k=count), line, *choices(OTHER_LINES, k=count)])
        assert moves_into(script, "ckpt", runs_traps=True) == (line in MOVES)


@pytest.mark.parametrize("action", ["'mv new ckpt'", '"mv new ckpt"'])
def test_a_move_in_a_trap_that_will_not_run_is_found(action):
    assert moves_into(f"trap {action} EXIT; train", "ckpt", runs_traps=False)
