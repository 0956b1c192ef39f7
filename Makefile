# Shortcuts; the scripts do the work.
.PHONY: quickstart test check format bench clean

PYTHON := $(firstword $(wildcard .venv-checkout/bin/python) .venv/bin/python)

quickstart:
	bin/quickstart

test:
	bin/test

# What must hold before a change lands.
check:
	.ci/run

format:
	$(PYTHON) -m ruff check --fix
	$(PYTHON) -m ruff format

bench:
	$(PYTHON) benchmarks/run.py --quick

clean:
	rm -rf .venv .venv-* site .ci/last-run .quickstart .dev .pytest_cache .mypy_cache .ruff_cache .hypothesis
