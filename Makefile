# Needs Python 3.15 or newer, git and make. Everything else comes from the lock files in requirements/.
# `make` alone lists the commands.

PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
PIP := $(BIN)/python -m pip --disable-pip-version-check -qq

# The lock files are complete, so install them with --no-deps. Otherwise pip would pick the newest
# release of any package that is required with extras, and fail the hash check.
LOCKED := --no-deps --require-hashes --only-binary :all:

# Stamp files record what is installed, so that later runs skip the setup. `make demo` needs only the
# first, so it does not wait for the development tools to download. `make test` imports few of them, so
# it does not wait for their bytecode.
RUNTIME := $(VENV)/.installed-runtime
DEV := $(VENV)/.installed-dev
COMPILED := $(VENV)/.compiled

# The algorithm and its storage, as listed in pyproject.toml. These files need 100% line and branch
# coverage, and are mutation-tested.
ALGORITHM = $(shell $(BIN)/python -c 'import tomllib; \
    print(*tomllib.load(open("pyproject.toml", "rb"))["tool"]["mutmut"]["only_mutate"], sep=",")')

RUN_TESTS := $(BIN)/python tools/run_tests.py

# The tests that measure the coverage of those files.
ALGORITHM_TESTS := tests/core tests/durable tests/log tests/store tests/write_ahead_log

JOBS = $(shell expr 2 + $$(getconf _NPROCESSORS_ONLN))
PARALLEL = $(MAKE) --no-print-directory --keep-going --jobs=$(JOBS) \
    $(if $(filter output-sync,$(.FEATURES)),--output-sync)

# Tests start hundreds of Python processes. Without cached bytecode, each would take a second longer.
unexport PYTHONDONTWRITEBYTECODE

.DEFAULT_GOAL := help
.DELETE_ON_ERROR:
.SUFFIXES:

##@ Try it

.PHONY: demo
demo: $(RUNTIME) ## run the demo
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

##@ Develop

# Pyright takes as long as a third of the tests, and seldom finds what mypy does not.
QUICK_LINTERS := mypy style
LINTERS := pyright $(QUICK_LINTERS)
.PHONY: test test-all test-fixed lint pytest test-long slow-checks coverage long $(LINTERS)
$(LINTERS) test-fixed: $(DEV)
slow-checks coverage long: $(COMPILED)

# A parallel job prints its output only when it finishes, so print the elapsed time every 15 seconds. The
# loop stops when its parent shell exits, as after Ctrl-C.
define WITH_TIME
@started=$$(date +%s); \
while sleep 15 > /dev/null 2>&1 && kill -0 $$$$ 2> /dev/null; do echo "... $$(($$(date +%s) - started)) s"; done & clock=$$!; \
$(1); status=$$?; kill $$clock; exit $$status
endef

test: $(DEV) ## run the linters, and a fixed set of tests that touches every package (a few minutes)
	@echo "running the linters and the tests, which takes a few minutes on two cores ..."
	$(call WITH_TIME,$(PARALLEL) test-fixed $(QUICK_LINTERS))

test-all: $(COMPILED) ## run every check and every test, as a release needs (under two hours); .ci/run runs a part
	@$(MAKE) --no-print-directory --keep-going WITH=docs $(QUICK_LINTERS) slow-checks pytest long

lint: $(DEV) ## check style, types, imports and size limits
	@$(PARALLEL) $(LINTERS)

pytest: $(COMPILED) ## run all quick tests
	@$(RUN_TESTS) --kind quick

test-long: $(COMPILED) ## run the slow checks and tests: pyright, coverage, larger explorations, more seeds and processes
	$(call WITH_TIME,$(MAKE) --no-print-directory --keep-going slow-checks long)

# Each of these uses one core. WITH names more targets to run beside them.
slow-checks:
	@$(PARALLEL) coverage $(WITH) pyright budget mypy-apps

test-fixed:
	@$(RUN_TESTS) fixed

long:
	@$(RUN_TESTS) --kind long

.PHONY: record-times
record-times: $(DEV) ## write the CPU times of the latest runs to tests/times.json, which balances the tests
	@$(RUN_TESTS) --record

coverage: ## check that the quick tests cover every line and branch of the algorithm and its storage
	@$(BIN)/python -m pytest -q -m 'not long' --cov --cov-report= $(ALGORITHM_TESTS)
	@$(BIN)/coverage report --fail-under=100 --include='$(ALGORITHM)'

.PHONY: budget
budget: $(DEV) ## check that a write and a read take no more bytecodes than recorded
	@$(BIN)/python benchmarks/bytecodes.py

pyright:
	@$(BIN)/basedpyright

mypy:
	@$(BIN)/mypy --no-error-summary

.PHONY: mypy-apps
mypy-apps: $(DEV)
	@$(BIN)/mypy --no-error-summary apps/etcd/src

style:
	@$(BIN)/ruff check --quiet --output-format concise
	@$(BIN)/ruff format --quiet --check || { echo "the code is not formatted: run 'make format'"; exit 1; }
	@report=$$($(BIN)/lint-imports --no-logo) || { echo "$$report"; exit 1; }
	@$(BIN)/python tools/check_source.py src tests tools examples apps $(wildcard benchmarks)

# The tests that depend on other libraries, or on details of the interpreter.
INTEGRATION_TESTS = tests/contrib tests/objects/values/test_pydantic.py tests/blocking/test_hosts.py \
    tests/blocking/test_greenlets.py $(wildcard apps/etcd/tests/test_import*.py)

# Takes a resolution strategy of uv. It ignores the lock files on purpose.
define TEST_VERSIONS
@$(BIN)/uv venv --quiet --clear --python $(BIN)/python $(VENV)/$@
@$(BIN)/uv pip install --quiet --python $(VENV)/$@ --only-binary :all: --resolution $(1) \
    --requirements pyproject.toml --all-extras --group test --group etcd
@$(BIN)/uv pip install --quiet --python $(VENV)/$@ --no-deps --editable . --editable apps/etcd
@$(VENV)/$@/bin/python -m pytest -q $(INTEGRATION_TESTS)
endef

.PHONY: test-versions test-lowest test-newest
test-versions: $(DEV) ## test the integrations with the lowest allowed versions, and with the newest
	@$(MAKE) --no-print-directory --keep-going test-lowest test-newest

test-lowest: $(DEV)
	$(call TEST_VERSIONS,lowest-direct)

test-newest: $(DEV)
	$(call TEST_VERSIONS,highest)

.PHONY: test-windows
test-windows: $(DEV) ## test the course and the clients with Python for Windows (needs wine and micromamba)
	@$(BIN)/python tools/under_wine.py $(VENV)/$@

.PHONY: format
format: $(DEV) ## format the code, and apply the linter's automatic fixes
	@$(BIN)/ruff check --quiet --fix-only
	@$(BIN)/ruff format

.PHONY: mutants
mutants: $(DEV) ## run mutation testing; ONLY='paxos.node*' selects a subset
	@$(BIN)/mutmut run $(if $(ONLY),'$(ONLY)')
	@$(BIN)/python tools/mutants.py tests/survivors.toml

.PHONY: sample-mutants
sample-mutants: $(DEV) ## test 100 random mutants of the layers above the log; SEED=N repeats a sample
	@$(BIN)/python tools/sample_mutants.py $(if $(SEED),--seed $(SEED))

.PHONY: verify
verify: $(DEV) ## run the large explorations and simulations, and write docs/internals/evidence.md (hours; CHAPTER=rules runs one)
	@$(BIN)/python tools/evidence.py $(CHAPTER)

.PHONY: bench
bench: $(DEV) ## run the benchmarks, and write docs/reference/performance.md (20 minutes); ONLY=reads prints a subset
	@mkdir -p .benchmarks
	@$(PIP) install --no-deps --require-hashes -r requirements/peers.txt
	@status=0; \
	$(BIN)/python -m pytest benchmarks -q -p no:asyncio -o addopts=--import-mode=importlib --benchmark-only --benchmark-quiet \
	    --benchmark-json=.benchmarks/latest.json $(if $(ONLY),-k '$(ONLY)') || status=$$?; \
	test -s .benchmarks/latest.json && \
	$(BIN)/python benchmarks/report.py .benchmarks/latest.json $(if $(ONLY),,docs/reference/performance.md) || status=$$?; \
	exit $$status # report the results even if a benchmark fails

.PHONY: tag
tag: ## tag each release whose commit the changelog names
	@$(PYTHON) tools/tag_releases.py

##@ Set up

.PHONY: $(VENV)
$(VENV): $(COMPILED) ## only create the development environment
	@:

.PHONY: lock
lock: $(DEV) ## regenerate the lock files from pyproject.toml; UPGRADE=1 upgrades all packages
	@$(LOCK) --group dev $(if $(UPGRADE),--upgrade) --output-file requirements/dev.txt
	@$(LOCK) --group build --constraints requirements/dev.txt --no-annotate $(if $(UPGRADE),--upgrade) \
	    --output-file requirements/runtime.txt
	@$(LOCK) --group build --extra http --constraints requirements/dev.txt --no-annotate $(if $(UPGRADE),--upgrade) \
	    --output-file requirements/http.txt
	@$(LOCK_GROUP) peers $(if $(UPGRADE),--upgrade) --output-file requirements/peers.txt
	@$(LOCK_GROUP) lock $(if $(UPGRADE),--upgrade) --output-file requirements/uv.txt

# Each lock file covers all platforms, and Python 3.15 or newer.
LOCK_OPTIONS = --quiet --no-config --universal --python-version 3.15 --generate-hashes \
    --custom-compile-command 'make lock'
LOCK = $(BIN)/uv pip compile pyproject.toml $(LOCK_OPTIONS)
LOCK_GROUP = $(BIN)/uv pip compile --constraints requirements/dev.txt --no-annotate $(LOCK_OPTIONS) --group

.PHONY: clean
clean: ## remove all generated files, including the virtual environment
	@rm -rf $(VENV) .coverage .coverage.* .benchmarks .hypothesis .import_linter_cache .mypy_cache \
	    .pytest_cache .ruff_cache dist docs/parts docs/reference/api htmlcov mutants site
	@find src tests tools -name __pycache__ -type d -prune -exec rm -rf {} +

.PHONY: help
help: ## show this list
	@awk 'BEGIN { FS = ":.*## " } \
	    /^##@/ { printf "\n%s\n", substr($$0, 5) } \
	    /^[$$()A-Za-z_-]+:.*## / { sub(/^\$$\(VENV\)/, "$(VENV)"); printf "  make %-14s %s\n", $$1, $$2 }' \
	    $(firstword $(MAKEFILE_LIST))

# An existing environment keeps its interpreter. Creating it again with another one would mix the two.
$(RUNTIME): requirements/runtime.txt pyproject.toml
	@command -v '$(PYTHON)' >/dev/null || { \
	    echo "'$(PYTHON)' was not found. Install Python 3.15 or newer, or give its path:"; \
	    echo "    make PYTHON=/path/to/python3"; exit 1; }
	@'$(PYTHON)' -c 'import sys; sys.exit(sys.version_info < (3, 15))' || { \
	    echo "Plain Paxos needs Python 3.15 or newer; '$(PYTHON)' is $$('$(PYTHON)' --version 2>&1)."; \
	    echo "Choose a newer one: make PYTHON=python3.15"; exit 1; }
	@echo "setting up $(VENV) ..."
	@test -x $(BIN)/python -a -x $(BIN)/pip || '$(PYTHON)' -m venv $(VENV) || { \
	    echo "Python could not create $(VENV). On Debian and Ubuntu, install the package python3-venv."; exit 1; }
	@$(PIP) install $(LOCKED) -r requirements/runtime.txt
	@$(PIP) install --no-deps --no-build-isolation --editable .
	@touch $@

# uv is faster, but ignores pip's settings. So use pip if a mirror is configured, or if uv fails.
USES_MIRROR = $(BIN)/python -m pip config list | grep -Eq '[.](index-url|no-index)='

$(DEV): requirements/dev.txt requirements/uv.txt $(RUNTIME)
	@echo "installing the development tools ..."
	@$(PIP) install $(LOCKED) -r requirements/uv.txt
	@{ ! $(USES_MIRROR) && $(BIN)/uv pip install --quiet --python $(VENV) $(LOCKED) -r requirements/dev.txt; } || \
	    { echo "installing them with pip instead of uv ..."; $(PIP) install $(LOCKED) --no-compile -r requirements/dev.txt; }
	@$(PIP) install --no-deps --no-build-isolation --editable apps/etcd
	@touch $@

# Otherwise, a library's warning at compile time would fail the test that imports it first. Some
# libraries contain files that do not compile, and that nothing imports.
$(COMPILED): $(DEV)
	@$(BIN)/python -W ignore -m compileall -qq -j 0 $(VENV)/lib || true
	@touch $@
