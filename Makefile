# Needs Python 3.11 or newer, git and make. Everything else comes from the locks in requirements/.
# `make` alone lists the commands.

PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
PIP := $(BIN)/python -m pip --disable-pip-version-check -qq

# The locks are complete, so pip installs them as they are (--no-deps). Left to itself it would take
# the newest release for a name that some package asks for with extras, and fail for its hash.
#
# What is installed is noted in two stamps, so a second run does no set-up work. `make demo` needs
# the first only: a newcomer sees a value chosen before any type checker is fetched.
RUNTIME := $(VENV)/.installed-runtime
DEV := $(VENV)/.installed-dev

# The algorithm and its storage, from the one list in pyproject.toml. Tests run each line and branch of these
# files, and mutants are made of them.
ALGORITHM = $(shell $(BIN)/python -c 'import tomllib; \
    print(*tomllib.load(open("pyproject.toml", "rb"))["tool"]["mutmut"]["only_mutate"], sep=",")')

# Each group of tests is one process beside the others. Those of services mostly wait, so there are two.
ALGORITHM_TESTS := tests/core tests/durable tests/log tests/store tests/write_ahead_log
LOG_SERVICE_TESTS := $(wildcard tests/runtime/test_log*.py) tests/objects
SERVICE_TESTS := $(filter-out $(LOG_SERVICE_TESTS),$(wildcard tests/runtime/test_*.py))
ALL_TESTS = $(patsubst %/,%,$(sort $(dir $(wildcard tests/*/test_*.py))))
PROOF_TESTS = $(filter-out $(ALGORITHM_TESTS) tests/objects tests/runtime,$(ALL_TESTS)) benchmarks docs README.md

JOBS = $(shell expr 2 + $$(getconf _NPROCESSORS_ONLN))
PARALLEL = $(MAKE) --no-print-directory --keep-going --jobs=$(JOBS) \
    $(if $(filter output-sync,$(.FEATURES)),--output-sync)

# Tests start hundreds of Python processes: without compiled modules, each would take a second longer.
unexport PYTHONDONTWRITEBYTECODE

.DEFAULT_GOAL := help
.DELETE_ON_ERROR:
.SUFFIXES:

##@ See it work

.PHONY: demo
demo: $(RUNTIME) ## run the demonstration
	@$(BIN)/paxos demo

.PHONY: lab
lab: $(RUNTIME) ## play with Paxos in the browser
	@$(BIN)/paxos lab

.PHONY: docs
docs: $(DEV) ## build the website, with the lab, into site/ (the lab needs npm)
	@rm -rf site
	@$(BIN)/sphinx-build --quiet --fail-on-warning --conf-dir docs --doctree-dir site/.doctrees . site
	@rm -rf site/.doctrees
	@$(BIN)/paxos lab --site site/lab > /dev/null
	@echo "built site/. To read it: python3 -m http.server --bind 127.0.0.1 --directory site"

##@ Work on it

# Pyright takes as long as a third of the tests, and seldom finds what mypy does not.
QUICK_LINTERS := mypy style
LINTERS := pyright $(QUICK_LINTERS)
QUICK_TESTS := test-proofs test-service test-log-service test-algorithm
.PHONY: test lint pytest test-long coverage long $(LINTERS) $(QUICK_TESTS)
$(LINTERS) $(QUICK_TESTS) coverage: $(DEV)

# A group of tests prints all at its end. Until then, a line now and then says that they run: as long as
# the shell behind it, which Ctrl-C ends.
define WITH_TIME
@began=$$(date +%s); \
while sleep 15 > /dev/null 2>&1 && kill -0 $$$$ 2> /dev/null; do echo "... $$(($$(date +%s) - began)) s"; done & clock=$$!; \
$(1); status=$$?; kill $$clock; exit $$status
endef

test: $(DEV) ## the checks and the tests that find most mistakes: a few minutes
	@echo "running the checks and the tests, which takes a few minutes on two cores ..."
	$(call WITH_TIME,$(PARALLEL) $(QUICK_TESTS) $(QUICK_LINTERS))

lint: $(DEV) ## style, types, imports, sizes
	@$(PARALLEL) $(LINTERS)

pytest: $(DEV) ## the tests alone
	@$(PARALLEL) $(QUICK_TESTS)

test-long: $(DEV) ## the slower checks and tests: pyright, coverage, larger explorations, more seeds, more processes
	$(call WITH_TIME,$(MAKE) --no-print-directory --keep-going pyright mypy-apps coverage long)

long:
	@$(BIN)/python -m pytest -q -n logical -m long

coverage: ## whether the quick tests run each line and branch of the algorithm and its storage
	@$(BIN)/python -m pytest -q -m 'not long' --cov --cov-report= $(ALGORITHM_TESTS)
	@$(BIN)/coverage report --fail-under=100 --include='$(ALGORITHM)'

test-algorithm:
	@$(BIN)/python -m pytest -q -m 'not long' $(ALGORITHM_TESTS)

test-service:
	@$(BIN)/python -m pytest -q -m 'not long' $(SERVICE_TESTS)

test-log-service:
	@$(BIN)/python -m pytest -q -m 'not long' $(LOG_SERVICE_TESTS)

test-proofs:
	@$(BIN)/python -m pytest -q -m 'not long' $(PROOF_TESTS)

pyright:
	@$(BIN)/basedpyright

mypy:
	@$(BIN)/mypy --no-error-summary

.PHONY: mypy-apps
mypy-apps: $(DEV)
	@$(BIN)/mypy --no-error-summary apps/etcd/src

style:
	@$(BIN)/ruff check --quiet --output-format concise
	@$(BIN)/ruff format --quiet --check || { echo "not in the standard form: run 'make format'"; exit 1; }
	@floors=$$($(BIN)/lint-imports --no-logo) || { echo "$$floors"; exit 1; }
	@$(BIN)/python tools/check_source.py src tests tools examples apps $(wildcard benchmarks)

.PHONY: format
format: $(DEV) ## put the code into its standard form, and mend what can be mended
	@$(BIN)/ruff check --quiet --fix-only
	@$(BIN)/ruff format

.PHONY: mutants
mutants: $(DEV) ## small changes that no test notices; ONLY='paxos.node*' tries a part
	@$(BIN)/mutmut run $(if $(ONLY),'$(ONLY)')
	@$(BIN)/python tools/mutants.py tests/survivors.toml

.PHONY: verify
verify: $(DEV) ## the large explorations and campaigns; writes docs/evidence.md (an hour and more)
	@$(BIN)/python tools/evidence.py $(CHAPTER)

.PHONY: bench
bench: $(DEV) ## measure, beside peers and limits; writes docs/performance.md (12 minutes). ONLY=reads prints a part
	@mkdir -p .benchmarks
	@$(PIP) install --no-deps --require-hashes -r requirements/peers.txt
	@status=0; \
	$(BIN)/python -m pytest benchmarks -q -o addopts=--import-mode=importlib --benchmark-only --benchmark-quiet \
	    --benchmark-json=.benchmarks/latest.json $(if $(ONLY),-k '$(ONLY)') || status=$$?; \
	test -s .benchmarks/latest.json && \
	$(BIN)/python benchmarks/report.py .benchmarks/latest.json $(if $(ONLY),,docs/performance.md) || status=$$?; \
	exit $$status # the figures are worth seeing also if one benchmark fails

##@ Set up

.PHONY: $(VENV)
$(VENV): $(DEV) ## the set-up alone
	@:

.PHONY: lock
lock: $(DEV) ## write the locks anew from pyproject.toml; UPGRADE=1 takes the newest of all
	@$(LOCK) --group dev $(if $(UPGRADE),--upgrade) --output-file requirements/dev.txt
	@$(LOCK) --group build --constraints requirements/dev.txt --no-annotate $(if $(UPGRADE),--upgrade) \
	    --output-file requirements/runtime.txt
	@$(LOCK) --group build --extra http --constraints requirements/dev.txt --no-annotate $(if $(UPGRADE),--upgrade) \
	    --output-file requirements/http.txt
	@$(LOCK_PEERS) $(if $(UPGRADE),--upgrade) --output-file requirements/peers.txt

# One lock for every platform and for Python 3.11 to 3.14.
LOCK_OPTIONS = --quiet --no-config --universal --python-version 3.11 --generate-hashes \
    --custom-compile-command 'make lock'
LOCK = $(BIN)/uv pip compile pyproject.toml $(LOCK_OPTIONS)
LOCK_PEERS = $(BIN)/uv pip compile --group peers --no-annotate $(LOCK_OPTIONS)

.PHONY: clean
clean: ## remove all that was made, the set-up included
	@rm -rf $(VENV) .coverage .coverage.* .benchmarks .hypothesis .import_linter_cache .mypy_cache \
	    .pytest_cache .ruff_cache dist docs/api htmlcov mutants site
	@find src tests tools -name __pycache__ -type d -prune -exec rm -rf {} +

.PHONY: help
help: ## this list
	@awk 'BEGIN { FS = ":.*## " } \
	    /^##@/ { printf "\n%s\n", substr($$0, 5) } \
	    /^[$$()A-Za-z_-]+:.*## / { sub(/^\$$\(VENV\)/, "$(VENV)"); printf "  make %-8s %s\n", $$1, $$2 }' \
	    $(firstword $(MAKEFILE_LIST))

$(RUNTIME): requirements/runtime.txt pyproject.toml
	@command -v '$(PYTHON)' >/dev/null || { \
	    echo "There is no '$(PYTHON)' here. Install Python 3.11 or newer, or name it:"; \
	    echo "    make PYTHON=/path/to/python3"; exit 1; }
	@'$(PYTHON)' -c 'import sys; sys.exit(sys.version_info < (3, 11))' || { \
	    echo "Plain Paxos needs Python 3.11 or newer; '$(PYTHON)' is $$('$(PYTHON)' --version 2>&1)."; \
	    echo "Name a newer one: make PYTHON=python3.12"; exit 1; }
	@echo "setting up $(VENV) ..."
	@'$(PYTHON)' -m venv $(VENV) || { \
	    echo "Python could not make $(VENV). On Debian and Ubuntu, install the package python3-venv."; exit 1; }
	@$(PIP) install --no-deps --require-hashes --only-binary :all: -r requirements/runtime.txt
	@$(PIP) install --no-deps --no-build-isolation --editable .
	@touch $@

$(DEV): requirements/dev.txt $(RUNTIME)
	@echo "adding the tools for development ..."
	@$(PIP) install --no-deps --require-hashes --only-binary :all: -r requirements/dev.txt
	@$(PIP) install --no-deps --no-build-isolation --editable apps/etcd
	@touch $@
