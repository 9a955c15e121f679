# These targets need Python 3.11 or newer, make and git. Everything else is installed into .venv.
# "make build" and some tests also need a C compiler.
SHELL := /bin/bash
BIN := .venv/bin
SEEDS ?=
ONLY ?=
ROWS ?=
MINUTES ?=
# The tests run fixed seeds. "make sim" and "make torture" start from a fresh one unless FROM is given.
FRESH_SEED := $(shell echo $$((RANDOM * 32768 + RANDOM)))
FROM ?= $(FRESH_SEED)
REQUIRE ?=
STAGES ?=
PYTHONS ?= $(shell for minor in 11 12 13 14; do \
	python3.$$minor -c 'import sys; print(sys.executable)' 2>/dev/null; done)

.PHONY: setup demo test test-changed test-all test-speed test-status lint types format sim costs soak bench docs build coverage system-packages torture clean

# "make demo" installs only the runtime dependencies. The development tools are installed by the
# first target that needs them.
setup: .venv/.installed
.venv/.installed: pyproject.toml constraints.txt scripts/setup
	@scripts/setup .venv dev
	@touch $@

.venv/.runs: pyproject.toml constraints.txt scripts/setup
	@scripts/setup .venv
	@touch $@

RUNS := $(if $(wildcard .venv/.installed),.venv/.installed,.venv/.runs)

demo: $(RUNS)
	@$(BIN)/kvorum demo

# A fixed selection from the quick stages. Stages that STAGES names run completely.
test: setup
	@KVORUM_REQUIRE=$(REQUIRE) $(BIN)/python -m scripts.stages $(STAGES)

# All tests near the files that differ from the branch or commit BASE.
BASE ?= main
test-changed: setup
	@KVORUM_REQUIRE=$(REQUIRE) $(BIN)/python -m scripts.changed_tests --base $(BASE)

# The gate: all stages whose verdict does not depend on the machine's speed. Like test-speed, it
# runs only the stages that have no verdict on this working tree yet.
test-all: setup
	@KVORUM_REQUIRE=$(REQUIRE) $(BIN)/python -m scripts.stages --all

test-speed: setup
	@KVORUM_REQUIRE=$(REQUIRE) $(BIN)/python -m scripts.stages --speed

# Prints the verdicts of test-all, or with OF=speed those of test-speed, and runs no stage.
OF ?= all
JSON ?=
test-status: setup
	@$(BIN)/python -m scripts.stages --$(OF) --status $(if $(JSON),--json)

lint: setup
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/lint-imports --no-cache

types: setup
	$(BIN)/python -m scripts.typecheck

format: setup
	$(BIN)/ruff check --fix .
	$(BIN)/ruff format .

# Fresh seeds of all workloads, of the accidents and of the API model. See docs/internals/testing.md.
sim: setup
	@$(BIN)/python -m tests.support.exploration --from $(FROM) $(if $(SEEDS),--seeds $(SEEDS)) \
		$(if $(MINUTES),--minutes $(MINUTES)) $(if $(ONLY),--only $(ONLY))

# Rewrites the stored costs of everyday operations, or of those that match the pattern ROWS.
costs: setup
	@$(BIN)/python -m tests.costs --write --rows '$(value ROWS)'

# Rewrites the stored table of outages, or the cells that match the pattern ROWS.
.PHONY: outages
outages: setup
	@$(BIN)/python -m tests.outages --write --rows '$(value ROWS)'

# Finds new stored plans for those that have gone stale. See docs/internals/testing.md.
.PHONY: plans
plans: setup
	@$(BIN)/python -m tests.support.stored_plans

# All features together on compiled nodes, with faults. See docs/internals/testing.md.
soak: setup
	@build=$$($(BIN)/python -m scripts.compiled) && \
		PYTHONPATH=$$build $(BIN)/python -m tests.support.soak --minutes $(or $(MINUTES),60)

# Damages the files of compiled nodes. See docs/internals/testing.md.
FAULTS ?= 300
.PHONY: damage
damage: setup
	@build=$$($(BIN)/python -m scripts.compiled) && \
		PYTHONPATH=$$build $(BIN)/python -m tests.support.damage --faults $(FAULTS) --seed $(FROM)

# Runs all kinds of maintenance on a node with hundreds of tables. See docs/internals/testing.md.
.PHONY: aged-store
aged-store: setup
	@build=$$($(BIN)/python -m scripts.compiled) && \
		PYTHONPATH=$$build $(BIN)/python -m tests.support.aged_store --seed $(FROM)

bench: setup
	@$(BIN)/python -m benchmarks sweep --compiled

docs: setup
	@scripts/setup .venv dev,docs
	NO_MKDOCS_2_WARNING=1 $(BIN)/mkdocs build --strict

# Build the wheels of a release: a compiled wheel for each Python version on this machine, and a
# pure Python wheel for all others. Use cibuildwheel to build wheels for other platforms.
build: $(RUNS)
	KVORUM_PURE=1 $(BIN)/python -m pip wheel --quiet --no-deps --wheel-dir dist .
	@for python in $(PYTHONS); do \
		echo "Compiling for $$python" && \
		KVORUM_COMPILE=1 $(BIN)/python -m pip --python $$python wheel --quiet --no-deps --wheel-dir dist . || exit; \
	done
	@ls dist/*.whl

# Code that the simulation and the scripted tests reach counts as covered, as with unit tests.
# Only model/ and protocol/ have a required minimum.
coverage: setup
	$(BIN)/coverage erase
	$(BIN)/coverage run -m pytest -n 2 -k "not many_seeds" tests/unit tests/property tests/scripts tests/simulation \
		tests/conformance/test_engines.py tests/conformance/test_engine_faults.py
	$(BIN)/coverage combine --quiet
	$(BIN)/coverage report --include='src/kvorum/features/*,src/kvorum/storage/*'
	$(BIN)/coverage report --include='src/kvorum/model/*,src/kvorum/protocol/*' --fail-under=95

# Mutation testing, by default of deletions and the rules of safety. See docs/internals/testing.md.
SAMPLE ?= 200
SEED ?= $(FRESH_SEED)
.PHONY: mutate
mutate: setup
	@$(BIN)/python -m scripts.mutation $(FILES) --sample $(SAMPLE) --seed $(SEED) --tests $(TESTS)

system-packages:
	@scripts/system-packages
	@scripts/lambda-emulator

# The gate with fresh seeds and examples, and further simulation. To resume the gate, pass the same
# FROM again.
torture: setup
	KVORUM_REQUIRE=all KVORUM_HYPOTHESIS_PROFILE=long KVORUM_FIRST_SEED=$(FROM) \
		$(BIN)/python -m scripts.stages --all
	$(BIN)/kvorum simulate --seeds 20000 --from $(FROM)
	$(BIN)/python -m tests.support.exploration --seeds 5000 --from $(FROM)

clean:
	rm -rf .venv build dist site .mypy_cache .pytest_cache .ruff_cache .hypothesis
