"""Which lines of a module count as setting a seed at its import."""

from __future__ import annotations

import pytest

from depalma.agent.workers.import_seeds import seed_warnings

SEEDING = (
    "random.seed(42)",
    "import torch; torch.manual_seed(0)",
    "seed_everything()",
    "rng = np.random.default_rng(SEED)",
    "RNG=Random(1)",
    "generator = torch.Generator().manual_seed(0)",
    "rng: Generator = Generator(PCG64(7))  # for all samples",
    "np.random.seed(0)  # the same for each class",
    "rng = default_rng(seeds['lambda'])",
)
HARMLESS = (
    "def set_seed(n):\n    random.seed(n)",
    "if __name__ == '__main__':\n    random.seed(0)",
    "if __name__ == '__main__': random.seed(0)",
    "async def reseed(n): pass",
    "# random.seed(0)",
    "draw = lambda n: default_rng(n).random()",
    "N = 3  # before seed(0)",
    "seed = int(text)",
    "rng = np.random.default_rng()",
    "model = RandomForest(10)",
)


@pytest.mark.parametrize("place", ["lab", "site-packages"])
@pytest.mark.parametrize("line", SEEDING + HARMLESS)
def test_only_a_seed_at_the_top_of_the_users_module_is_warned_of(tmp_path, line, place):
    file = tmp_path / place / "study.py"
    file.parent.mkdir()
    file.write_text(f"import random\n{line}\n")
    warnings = list(seed_warnings([("study", str(file)), ("gone", str(tmp_path / "gone.py"))]))
    assert len(warnings) == (line in SEEDING and place == "lab")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize("newline", ["\n", "\r\n"])
def test_a_seed_in_the_first_line_is_found(tmp_path, encoding, newline):
    file = tmp_path / "study.py"
    file.write_text("import random; random.seed(0)\ndef draw(): pass\n", encoding, newline=newline)
    assert list(seed_warnings([("study", str(file))]))
