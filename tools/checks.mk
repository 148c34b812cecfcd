# The Makefile includes these targets, which CI and releases need.

.PHONY: lint-python lint-web test-exclusive test-trial test-as-macos test-windows test-all
.PHONY: test-lowest coverage soak soak-exclusive chaos fuzz release-check test-upgrade dist

lint-python: .venv/linted
	$(BIN)/python -m ruff check .
	$(BIN)/python -m ruff format --check .
	$(BIN)/lint-imports --no-logo --no-cache
	$(BIN)/python -m mypy
	tools/lint-examples

lint-web: .venv/tested node_modules/installed
	node_modules/.bin/biome ci --error-on-warnings --colors=off
	$(BIN)/python tools/web-api-types
	node_modules/.bin/tsc
	node_modules/.bin/tsc --project tools/tsconfig.worker.json

# Run the tests that need the CPUs to themselves.
test-exclusive: .venv/tested
	@$(PYTEST) -n 0 -m "not soak and exclusive" tests/e2e $(PYTEST_ARGS)

# Run the integration tests under trial, which reports success when it finds no tests.
define run-trial
$(1) $(BIN)/trial --temp-directory=.venv/trial tests.integration | tee .venv/trial.log
@grep -qE '^PASSED \(.*successes=[1-9]' .venv/trial.log
endef

test-trial: .venv/tested
	$(call run-trial)

# Run the checks that only a release needs, and build it. This takes hours, and each part
# is a target of its own. Like .ci/run, it needs root and Debian's programs, and also
# wine, binutils and micromamba.
RELEASE_CHECKS := test-lowest test-all test-as-macos test-windows test-upgrade chaos fuzz \
	soak soak-exclusive
release-check:
	$(MAKE) --no-print-directory --jobs=1 --keep-going $(RELEASE_CHECKS)
	$(MAKE) --no-print-directory dist

# Check the types for macOS, and run tests without the facilities that it lacks.
test-as-macos: .venv/linted
	$(BIN)/python -m mypy --platform darwin --cache-dir .mypy_cache/darwin gossipchat
	$(call run-trial,PYTHONPATH="$(CURDIR)/tests/as_macos")
	@$(PYTEST) -n 0 tests/e2e/usage/test_macos.py $(PYTEST_ARGS)

# Check the types for Windows, and run a Windows Python under Wine, among Linux nodes.
test-windows: .venv/linted .venv/windows/ready
	$(BIN)/python -m mypy --platform win32 --cache-dir .mypy_cache/win32 gossipchat
	@$(PYTEST) tests/e2e/windows $(PYTEST_ARGS)

# Run the fast tests on the newest supported Python, and on any others that are installed.
test-all: .venv/tested .venv/newest/ready
	PATH="$$PATH:$(CURDIR)/.venv/newest/bin" tools/test-all $(PYTEST_ARGS)

# Upgrade a running cluster from the previous release, or from FROM=REVISION.
FROM ?= $(shell git describe --tags --abbrev=0 --match 'v*' HEAD^ 2>/dev/null)
test-upgrade: .venv/tested
	$(if $(FROM),GOSSIPCHAT_UPGRADE_FROM=$(FROM) $(PYTEST) tests/compat/test_rolling_upgrade.py,\
		@echo "There is no earlier release to upgrade from.")

# Build the wheel, which is the same for every platform, and the source distribution.
dist: .venv/tested
	$(BIN)/python -m build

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
UNMEASURED := tests/e2e/web tests/packaging tests/bench
coverage: export COVERAGE_FILE := $(COVERAGE)/data
coverage: .venv/covered
	rm -rf $(COVERAGE) && mkdir -p $(COVERAGE)
	-COVERAGE_PROCESS_START=$(CURDIR)/pyproject.toml $(PYTEST) \
		-m "not (soak or exclusive or imitation)" $(UNMEASURED:%=--ignore=%) \
		-k "not memory_that_a_flood_really_uses" $(PYTEST_ARGS)
	$(BIN)/coverage combine --quiet
	$(BIN)/coverage html --quiet --directory $(COVERAGE)/html
	$(BIN)/coverage json --quiet -o $(COVERAGE)/report.json
	$(BIN)/python tools/coverage-by-package $(COVERAGE)/report.json

# Run the long versions of the fault tests.
soak: .venv/with-dask .venv/benched
	@$(PYTEST) -m "soak and not exclusive" $(PYTEST_ARGS)

# Run those of them that need the CPUs to themselves.
soak-exclusive: .venv/tested
	@$(PYTEST) -n 0 -m "soak and exclusive" tests/e2e $(PYTEST_ARGS)

# Fuzz each parser that strangers can reach.
FUZZ_SECONDS ?= 60
fuzz: .venv/tested
	$(BIN)/python -m pip install -q -r tools/requirements/fuzz.txt
	$(BIN)/python -m tests.fuzz $(FUZZ_SECONDS)

# Simulate new random fault scenarios.
SEEDS ?= 1000
chaos: .venv/tested
	$(BIN)/python tools/chaos --seeds $(SEEDS)
