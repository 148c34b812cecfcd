# The Makefile includes these targets, which CI and releases need.

.PHONY: lint-python lint-web test-exclusive test-trial test-as-macos test-windows test-all
.PHONY: test-lowest coverage soak chaos fuzz

lint-python: .venv/linted
	$(BIN)/python -m ruff check .
	$(BIN)/python -m ruff format --check .
	$(BIN)/lint-imports --no-logo --no-cache
	$(BIN)/python -m mypy
	$(BIN)/python -m mypy --platform darwin --cache-dir .mypy_cache/darwin gossipchat
	$(BIN)/python -m mypy --platform win32 --cache-dir .mypy_cache/win32 gossipchat
	tools/lint-examples

lint-web: .venv/tested node_modules/installed
	node_modules/.bin/biome ci --error-on-warnings --colors=off
	$(BIN)/python tools/web-api-types
	node_modules/.bin/tsc
	node_modules/.bin/tsc --project tools/tsconfig.worker.json

# Run the tests that need the CPUs to themselves.
test-exclusive: .venv/tested
	@$(PYTEST) -n 0 -m "not soak and exclusive" tests/e2e $(PYTEST_ARGS)

# With SAMPLE set, skip the slow modules that use no facility of the platform themselves.
PORTABLE := invites partition person_view revocations team_admin three_nodes
TRIAL_TESTS := $(if $(SAMPLE),$(filter-out $(PORTABLE:%=tests.integration.test_%), \
	$(subst /,.,$(basename $(wildcard tests/integration/test_*.py)))),tests.integration)

# Run the integration tests under trial, with or without the facilities that macOS lacks.
# Trial reports success when it finds no tests, so check that some of them ran.
test-as-macos: TRIAL_ENV := PYTHONPATH="$(CURDIR)/tests/as_macos"
test-trial test-as-macos: .venv/tested
	$(TRIAL_ENV) $(BIN)/trial --temp-directory=.venv/trial $(TRIAL_TESTS) \
		| tee .venv/trial.log
	@grep -qE '^PASSED \(.*successes=[1-9]' .venv/trial.log

# Run the Windows tests under Wine. Once this has set them up, test-full includes them.
test-windows: .venv/tested optional-windows
	@$(PYTEST) tests/e2e/windows $(PYTEST_ARGS)

# Run the unit tests on other versions of Python.
test-all: .venv/tested
	tools/test-all $(PYTEST_ARGS)

# Run the library's tests on the lowest versions of the dependencies that setup.py allows.
test-lowest: .venv/lowest/installed
	.venv/lowest/bin/python -m pytest -q -p no:cacheprovider \
		--assert=plain -m "not soak" tests/unit/library \
		tests/integration/test_cluster.py tests/integration/test_threaded_cluster.py \
		tests/integration/test_frontends.py::IrcOverTlsTests \
		tests/architecture/test_dependencies.py $(PYTEST_ARGS)

# Measure branch coverage in the tests and in the processes that they start, and write a
# report to build/coverage. Python 3.14 and newer run almost as fast as without it.
# Browsers, Wine and installations take long and reach little else, so they are left out.
# So are the tests that would count the memory of coverage.py as the node's.
COVERAGE := $(CURDIR)/build/coverage
UNMEASURED := tests/e2e/web tests/e2e/windows tests/packaging tests/bench
coverage: export COVERAGE_FILE := $(COVERAGE)/data
coverage: .venv/covered
	rm -rf $(COVERAGE) && mkdir -p $(COVERAGE)
	-COVERAGE_PROCESS_START=$(CURDIR)/pyproject.toml $(PYTEST) \
		-m "not soak and not exclusive" $(UNMEASURED:%=--ignore=%) \
		-k "not memory_that_a_flood_really_uses" $(PYTEST_ARGS)
	$(BIN)/coverage combine --quiet
	$(BIN)/coverage html --quiet --directory $(COVERAGE)/html
	$(BIN)/coverage json --quiet -o $(COVERAGE)/report.json
	$(BIN)/python tools/coverage-by-package $(COVERAGE)/report.json

# Run the long versions of the fault tests.
soak: .venv/with-dask
	@$(PYTEST) -m soak $(PYTEST_ARGS)

# Fuzz each parser that strangers can reach.
FUZZ_SECONDS ?= 60
fuzz: .venv/tested
	$(BIN)/python -m pip install -q -r tools/requirements/fuzz.txt
	$(BIN)/python -m tests.fuzz $(FUZZ_SECONDS)

# Simulate new random fault scenarios.
SEEDS ?= 1000
chaos: .venv/tested
	$(BIN)/python tools/chaos --seeds $(SEEDS)
