# You need only make and Python 3.11 or newer. Each target installs the rest in .venv.

BIN := .venv/bin
CPUS := $(shell nproc 2>/dev/null || getconf _NPROCESSORS_ONLN)
# The extra worker runs while another waits for real nodes.
WORKERS ?= $(shell expr $(CPUS) + 1)
# Some tests need privileges to partition networks and to mount small file systems.
PYTEST = tools/as-root $(BIN)/python -m pytest -q -n $(WORKERS) --dist loadgroup \
	--no-fold-skipped

.PHONY: install run test test-full lint generate docs install-bench bench clean

# Install gossipchat in .venv. To use it, run: source .venv/bin/activate
install: .venv/installed
	@echo "gossipchat is installed in .venv."

# Start a node. For example: make run ARGS="--seed HOST:PORT"
run: .venv/installed
	$(if $(ARGS),,@echo 'Give the node any options in ARGS, as in: make run ARGS="--seed HOST:PORT"')
	@exec $(BIN)/gossipchat node --log-format plain $(ARGS)

# Run the main test suite. For example: make test PYTEST_ARGS="-k serf"
test: .venv/compiled
	@$(PYTEST) -m main_suite $(PYTEST_ARGS)

# Run the slower tests, and the property tests with more examples. At any time, most of the
# workers are waiting for real processes. EXCEPT lists markers to leave out.
test-full: WORKERS = $(shell expr 2 \* $(CPUS))
test-full: FULL_TESTS = not (soak or exclusive or imitation) and (hypothesis or not main_suite)
test-full: .venv/fully-compiled optional-web-tools
	@$(PYTEST) -m "$(FULL_TESTS)$(EXCEPT:%= and not %)" $(PYTEST_ARGS)

# Check style, types and layers. This needs Node.js 18 or newer and npm.
lint: lint-web lint-python

# Refresh every file that is derived from the code. An existing .venv is used as it is.
generate: $(if $(wildcard .venv/tested),,.venv/tested)
	$(BIN)/python -m tools.generate $(ARGS)
	$(BIN)/python tools/web-api-types

# Build the documentation site and the man page in build/. A broken link fails the build.
docs: .venv/documented
	$(BIN)/sphinx-build --quiet --fail-on-warning --conf-dir docs/site . build/docs
	$(BIN)/python tools/man_page.py > build/gossipchat.1

# Install gossipchat and what the scripts in bench/ need.
install-bench: .venv/benched

# Measure recovery from a partition, and a rolling deploy. bench/README.md has the others.
bench: .venv/compared
	@tools/compare-recovery
	@$(BIN)/python bench/deploy.py --parts deploy --sizes 5x1000

# Delete everything that make has created.
clean:
	rm -rf .venv .venv-* build dist .mypy_cache .ruff_cache .pytest_cache .hypothesis
	rm -rf node_modules gossipchat.egg-info twisted/plugins/dropin.cache
	find . -name __pycache__ -type d -prune -exec rm -rf {} +

include tools/checks.mk  # The linters, and the tests of release-check
include tools/setup.mk   # Installs the dependencies
