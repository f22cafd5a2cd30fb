# make demo    one minute: a cluster, killed nodes, repair, every byte compared. Leaves nothing behind.
# make test    formatting, lint, types, all tests but the long ones.
# make clients the libraries of S3 clients that tests run, into build/clients; make prove does it.
# make prove   the long search for what tests miss (an hour or more): simulated clusters, register schedules,
#              planted bugs that must be found, chaos on real processes. Each failure prints how to replay it.
# All need Python 3.11 or newer and nothing else; packages come from wherever pip is configured to look.

PYTHON ?= python3
SCHEDULES ?= 200000
SIM_MINUTES ?= 17
BOARD_MINUTES ?= 3
CHAOS_SEEDS ?= 2
VENV := .venv
BIN := $(VENV)/bin
export PYTHONDONTWRITEBYTECODE :=  # tests start many processes, and compiled modules start sooner

.PHONY: demo test lint check clients prove search canaries long long-process clean
.NOTPARALLEL:

demo: $(VENV)/.installed
	$(BIN)/objstore demo

# What starts clusters of real processes runs alone: two at once would tell of the machine and not of the code.
test: lint
	$(BIN)/pytest -n 2 --dist worksteal -m "not process and not long"
	$(BIN)/pytest -m "process and not long"

lint: $(VENV)/.installed-test
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/mypy

# Everything but the tests that start real processes.
check: lint
	$(BIN)/pytest -m "not process and not long"

clients: $(VENV)/.installed-test
	@$(BIN)/python -m tests.s3.clients.prepare build/clients

prove: search canaries long long-process

# What goes on for as long as one likes (seeds from 100000 on have boards),
search: $(VENV)/.installed-test
	$(BIN)/python -m tests.sim.explorer --schedules $(SCHEDULES) --jobs 2
	$(BIN)/python -m tests.sim --start 10 --seeds 2190 --jobs 2 --minutes $(SIM_MINUTES)
	$(BIN)/python -m tests.sim --start 100000 --seeds 200 --jobs 2 --minutes $(BOARD_MINUTES)
	$(BIN)/python -m tests.process.chaos --seconds 60 --seed 1 --seeds $(CHAOS_SEEDS)

# and what has an end of its own.
canaries: $(VENV)/.installed-test
	$(BIN)/python -m tests.sim --canaries --jobs 2

long: clients $(VENV)/.installed-picture
	OBJSTORE_LONG=1 $(BIN)/pytest -n 2 --dist worksteal -m "long and not process"

long-process: clients $(VENV)/.installed-picture
	OBJSTORE_LONG=1 $(BIN)/pytest -m "long and process"

$(VENV)/.installed: pyproject.toml
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11) and "$(PYTHON) is Python %d.%d; objstore needs 3.11 or newer: make PYTHON=python3.11" % sys.version_info[:2])'
	$(PYTHON) -m venv $(VENV)
	$(BIN)/pip install --quiet --editable .
	@touch $@

$(VENV)/.installed-test: $(VENV)/.installed
	$(BIN)/pip install --quiet --editable '.[test]'
	@touch $@

$(VENV)/.installed-picture: $(VENV)/.installed-test
	$(BIN)/pip install --quiet --editable '.[picture]'
	@touch $@

clean:
	rm -rf $(VENV) build dist .mypy_cache .pytest_cache .ruff_cache .hypothesis
	find objstore gateway tests -name __pycache__ -prune -exec rm -rf {} +
