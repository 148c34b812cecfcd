# What can be made here; each needs only make and Python 3.11 or newer.
#
#   make run ARGS="--seed HOST:PORT"   a node in the foreground
#   make test                          what keeps the promises, in five minutes
#   make test-full                     the other tests that gate a change
#   make test-all                      pure and shell tests on the other Pythons here
#   make lint                          ruff, mypy
#   make soak                          the long versions of tests
#   make chaos SEEDS=10000             random disasters in the simulator, new ones
#   make bench                         what it costs, in minutes: bench/results/short
#   make bench-full                    the same in hours, to be kept: bench/results
#   make clean                         forget everything made here

# How many disasters `make chaos` plays.
SEEDS ?= 1000
# Tests on real processes wait more than they work, so more of them than processors.
WORKERS ?= 4
# Extra options for pytest, as in: make test PYTEST_ARGS="-k serf -s"
PYTEST_ARGS ?=

.PHONY: run test test-full test-all lint soak chaos bench bench-full clean
.DELETE_ON_ERROR:

BIN := .venv/bin
# As root, if only in namespaces of our own: networks are cut, and small disks filled.
PYTEST := scripts/as-root $(BIN)/python -m pytest -q -n $(WORKERS) --dist loadgroup
# Of the tests on real processes, a few are run each time.
DAILY := (daily or not (processes or full))
BENCH := $(BIN)/python bench
# Real members are on machines of their own (network namespaces), or on loopback.
REAL := scripts/on-machines $(BENCH)
SERF := $(if $(shell command -v serf),--with serf)

# An environment knows its folder by heart: one that was moved is made anew.
ifneq ($(shell cat .venv/made-in 2>/dev/null),$(CURDIR))
$(shell rm -rf .venv)
endif

run: .venv/installed
	@exec $(BIN)/gossipchat node $(ARGS)

test: .venv/tested
	@$(PYTEST) -m "not soak and $(DAILY)" $(PYTEST_ARGS)

test-full: .venv/tested
	@$(PYTEST) -m "not soak and not $(DAILY)" $(PYTEST_ARGS)

test-all: .venv/tested
	scripts/test-all $(PYTEST_ARGS)

lint: .venv/linted
	$(BIN)/python -m ruff check .
	$(BIN)/python -m ruff format --check .
	$(BIN)/python -m mypy
	scripts/lint-examples

soak: .venv/tested
	@$(PYTEST) -m soak $(PYTEST_ARGS)

chaos: .venv/tested
	$(BIN)/python scripts/chaos --seeds $(SEEDS)

bench: export BENCH_RESULTS := bench/results/short
bench: .venv/benched
	$(BENCH)/hot_path.py --seconds 0.3
	$(BENCH)/turns.py --seconds 2
	$(BENCH)/partition_recovery.py --seeds 2
	$(BENCH)/crash_detection.py --sizes 16
	$(BENCH)/false_alarms.py --size 16 --seeds 1 --lasts 33
	$(BENCH)/scale.py --seeds 1 --seconds 20
	$(BENCH)/broadcast.py --sizes 16 --seeds 2
	$(REAL)/idle.py --real --minutes 1 --settle 20 $(SERF)
	$(REAL)/crash_detection.py --real --members 8 --seeds 2
	$(REAL)/partition_recovery.py --real --size 8 --seeds 1 --cuts 15 --shapes half,one
	$(REAL)/throughput.py --seconds 6 --one-seconds 10 --rates 100,300
	@$(BENCH)/page.py

# First what is simulated, which a busy machine only delays; then real members.
bench-full: .venv/benched
	$(BENCH)/partition_recovery.py
	$(BENCH)/partition_recovery.py --size 128 --seeds 1
	$(BENCH)/crash_detection.py --sizes 16,32,128 --seeds 10
	$(BENCH)/false_alarms.py --size 128 --kinds grid,crash --seeds 3
	$(BENCH)/rules.py
	$(BENCH)/scale.py --sizes 16,64,256,1000 --seeds 1
	$(BENCH)/broadcast.py --sizes 16,32,128
	$(BENCH)/hot_path.py
	$(BENCH)/turns.py
	$(BENCH)/start.py
	$(BENCH)/irc.py
	$(REAL)/idle.py --real $(SERF) --with kinship --apart
	$(REAL)/scale.py --real --members 4,8,16,32 --settle 40 $(SERF) --with kinship
	$(REAL)/crash_detection.py --real --members 16 --seeds 5 $(SERF) --with kinship
	$(REAL)/false_alarms.py --real --size 16 --lasts 60 --seeds 1 $(SERF)
	$(REAL)/partition_recovery.py --real --cuts 30 --shapes half,one --seeds 2 $(SERF)
	$(REAL)/broadcast.py --real --sizes 16 --losses 0,5 --crashed 50 --seeds 1 $(SERF)
	$(REAL)/throughput.py --seconds 8 --one-seconds 60 $(SERF)

clean:
	rm -rf .venv .venv-* build dist .mypy_cache .ruff_cache .pytest_cache .hypothesis
	rm -rf gossipchat.egg-info twisted/plugins/dropin.cache bench/results/short
	find . -name __pycache__ -type d -prune -exec rm -rf {} +

.venv/made:
	scripts/venv .venv
	@printf %s "$(CURDIR)" > .venv/made-in
	@touch $@

# The versions that the tests ran with are the ones a run gets.
.venv/installed: .venv/made setup.py pyproject.toml gossipchat/VERSION requirements/test.txt
	$(BIN)/python -m pip install -q -c requirements/test.txt -e .
	@touch $@

# Fetched once and kept: the packaging tests install from here, offline. Of Dask one test
# needs a part, which compiles itself.
.venv/tested: .venv/installed requirements/test.txt requirements/dask.txt
	$(BIN)/python -m pip wheel -q -w .venv/wheels -r requirements/test.txt
	$(BIN)/python -m pip install -q --no-index -f .venv/wheels -r requirements/test.txt
	$(BIN)/python -m pip install -q --no-compile -r requirements/dask.txt
	@touch $@

.venv/linted: .venv/tested requirements/lint.txt
	$(BIN)/python -m pip install -q -r requirements/lint.txt
	@touch $@

# The IRC clients that come from npm; without them, tests take those of Debian alone.
.venv/irc-clients/installed: .venv/made requirements/irc-clients.json
	mkdir -p $(@D) && cp requirements/irc-clients.json $(@D)/package.json
	cd $(@D) && npm install --loglevel=error --ignore-scripts --omit=optional --no-audit
	@touch $@

.venv/benched: .venv/tested requirements/bench.txt
	$(BIN)/python -m pip install -q -r requirements/bench.txt
	@touch $@
