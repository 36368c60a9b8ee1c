# Each target calls a script in ops/ or a program in tests/.
# PROFILE=release builds and installs optimised programs.
SHELL := /bin/bash
.DELETE_ON_ERROR:
.PHONY: help deps build install up down status reset psql demo lint unit test test-long test-external torture
.PHONY: twin twin-once twin-canaries twin-background fuzz model bench reference site package advisories
.PHONY: qualify qualify-report qualify-save qualify-keep release release-data
SUITES = $(filter tpch tpch-tiered tpcds clickbench,$(WHAT))
BENCHES = $(filter growth bulk files space logged remote compact archive turns vectors keys rows indexes rollups idle scale publish,$(WHAT))
BENCH = .local/venv/bin/python tests/bench/$(if $(filter sessions,$(WHAT)),many_sessions.py,$(if $(filter everyday application shapes plans searches migrations dashboards,$(WHAT)),$(WHAT).py $(OPTIONS),$(if $(SUITES),queries.py $(SUITES),$(if $(BENCHES),$(BENCHES).py all,bench.py $(or $(WHAT),all)))))
INTEGRATION_TESTS = ops/dev/test-tools.sh && COLDFRONT_REQUIRE_EXTENSION=1 .local/venv/bin/python tests/lib/run.py
# With COLUMN_CACHE_KB=, each scan of a test uses a cache of decoded columns of that size.
ifdef COLUMN_CACHE_KB
export COLDFRONT_TEST_COLUMN_CACHE_KB = $(COLUMN_CACHE_KB)
export COLDFRONT_TEST_EAGER_COLUMNS = true
endif
# Only the command line selects a topic or a version, so that a variable in the environment cannot shorten a full run.
TOPIC =
VERSION =
# `make test` runs the quick part of CI, REST=1 the other part, and ALL=1 both.
ALL =
REST =
PART_OF_CI = $(if $(ALL),all,$(if $(REST),rest,quick))
CASES = $(if $(TOPIC)$(ALL),not long,$(if $(REST),not long and not quick,quick))
TOPIC_PATHS = $(if $(TOPIC),$$(python3 tests/lib/topics.py $(TOPIC)),tests)
OTHER_VERSION = $(filter-out 18,$(VERSION))
ON_VERSION = $(if $(OTHER_VERSION),COLDFRONT_PG_HOME=$$(ops/dev/other-version.sh $(VERSION)) && export COLDFRONT_PG_HOME &&)
# The options of the benchmarks everyday, application, shapes, plans and searches; OPTIONS=--help lists them.
OPTIONS =
# The driver of the suites gets the variables of the command line. Under `make -n`, it prints its commands.
DRY_RUN = $(if $(findstring n,$(firstword -$(MAKEFLAGS))),--dry-run)
GIVEN = $(foreach name,$(sort $(filter-out PYTEST_%,$(.VARIABLES))),$(if $(filter command,$(firstword $(origin $(name)))),'$(name)=$($(name))'))
export PROFILE COLDFRONT_CACHE MODE DIR
# These targets are repeated after small changes, so their optimized builds are incremental too. Such code is slightly
# slower, so packages do not use it, and figures for the manual are measured with CARGO_INCREMENTAL=0.
bench torture: export CARGO_INCREMENTAL ?= 1

# The list must fit on a screen, so a target without a description is named in that of a related one.
help:
	@sed -n 's/^\([a-z-]*\):.*## \(.*\)/make \1\t\2/p' Makefile | expand -t 20

demo: ## tier a real data set on a temporary server; PSQL=1 then opens psql
	@ops/dev/deps.sh --demo && ops/dev/build.sh && ops/dev/install.sh && ops/demo/demo.sh
deps:
	@ops/dev/deps.sh
build: deps
	@ops/dev/build.sh
install: build ## fetch (deps), compile (build) and install in .local/pg18; PROFILE=release
	@ops/dev/install.sh
up: install ## start a development stack; then use psql, status, down, or reset to delete it
	@ops/dev/stack.sh up
down status reset psql:
	@ops/dev/stack.sh $@

test: $(if $(TOPIC)$(OTHER_VERSION),install,deps) ## run the quick tests; ALL=1 runs all that CI does; TOPIC=tiering VERSION=17|16
ifeq ($(TOPIC)$(OTHER_VERSION),)
	@ops/dev/test.sh $(PART_OF_CI)
else
	@paths=$(TOPIC_PATHS) && $(ON_VERSION) $(INTEGRATION_TESTS) -m "$(CASES)" $$paths $(if $(TOPIC),,&& CATALOG=embedded ops/dev/twin.sh --once)
endif
lint: deps ## check formatting, lints, banned crates, licenses and the hosted workflow
	@ops/dev/lint.sh && ops/release/lint-workflows.sh
unit: deps ## run the unit tests; ONLY= selects them by name
	@ops/dev/unit.sh $(ONLY)
test-long: install ## run all integration tests and twin scripts, also the slow ones; TOPIC=
	@paths=$(TOPIC_PATHS) && $(INTEGRATION_TESTS) $$paths
ifeq ($(TOPIC),)
	@$(MAKE) --no-print-directory twin twin-canaries twin-background
endif
test-external: $(if $(filter-out list,$(WHAT)),$(if $(filter arm64,$(WHAT)),deps,install)) ## run a suite that needs root or outside programs; WHAT=list names them
	+@python3 tests/external/suites.py $(DRY_RUN) $(or $(WHAT),list) $(GIVEN)
torture: $(if $(filter list,$(WHAT)),,install) ## kill processes under load; SEED= SECONDS=; WHAT=list names the tortures
	+@python3 tests/torture/tortures.py $(DRY_RUN) $(or $(WHAT),archiver) $(GIVEN)
twin: up ## compare SQL scripts with a heap table; DIR= MODE= CATALOG= INDEXES=
	@ops/dev/twin.sh
twin-once: install ## the same in the modes of CI; VERSION=; also twin-canaries
	@$(ON_VERSION) CATALOG=embedded ops/dev/twin.sh --once
twin-canaries: install
	@for mode in $(or $(MODE),all xmin zero); do CATALOG=embedded MODE=$$mode ops/dev/twin.sh --canaries || exit; done
twin-background: install ## the twin scripts beside maintenance; MODE= COLUMN_CACHE_KB=
	@CATALOG=embedded MODE=$(MODE) ops/dev/twin.sh --background
fuzz: install ## compare random statements with a heap table; SEED= COLUMN_CACHE_KB=
	@ops/dev/test-tools.sh && .local/venv/bin/python tests/fuzz/fuzz.py $(if $(STATEMENTS),--statements $(STATEMENTS)) $(if $(QUERIES),--queries $(QUERIES)) $(if $(ROUTES),--routes $(ROUTES)) $(if $(ROLLUPS),--rollups $(ROLLUPS)) $(if $(SESSIONS),--sessions $(SESSIONS)) $(if $(SEARCHES),--searches $(SEARCHES)) $(if $(SOURCE),--source $(SOURCE)) $(if $(SEED),--seed $(SEED)) $(if $(MODE),--mode $(MODE)) $(if $(KIND),--kind $(KIND)) $(if $(KEY),--key $(KEY)) $(if $(BACKGROUND),--background) $(if $(CATALOG),--catalog $(CATALOG))
model: deps ## model-check the write lock and the commit protocol
	@source ops/dev/env.sh && use_compiler_wrapper && cargo test --locked --release --workspace --test model --test commit_model -- --ignored --nocapture
bench: ## compare the speed with heap tables; WHAT= OPTIONS=; see tests/README.md
	@PROFILE=release $(MAKE) install
	@.local/venv/bin/python tests/bench/stamp.py && $(if $(filter vectors,$(WHAT)),ops/dev/vector-tools.sh &&) $(BENCH)
ifeq ($(WHAT)$(BENCH_QUERIES),application)
	@.local/venv/bin/python tests/bench/keys.py tpcb
	@.local/venv/bin/python tests/torture/subscription/torture_subscription.py --seconds 5 --kills 0
	@.local/venv/bin/python tests/bench/indexes.py
endif

reference: install ## generate the reference pages of the manual from the code
	@PYTHONPATH=ops/dev:tests/lib .local/venv/bin/python -m reference
site: ## build the manual as a site in .local/site; SERVE=1 serves it on this machine
	@ops/site/build.sh $(if $(SERVE),--serve)
package: install ## build packages in .local/package; VERSION=18|17|16 FORMATS= COMPRESSION=
	@ops/package/package.sh $(VERSION)
advisories: ## check the crates against the current security advisories
	@ops/release/advisories.sh
qualify: ## run all suites; ONLY= MINUTES=; also qualify-report, qualify-save, qualify-keep
	@exec python3 -m ops.qualify $(if $(ONLY),--only '$(ONLY)') $(if $(MINUTES),--minutes '$(MINUTES)')
qualify-report:
	@python3 -m ops.qualify --report
qualify-save:
	@python3 -m ops.qualify --save
qualify-keep:
	@python3 -m ops.qualify --keep '$(AFFECTED)'
release: ## write the packages and a tag for a qualified commit; it ends with release-data
	@ops/release/release.sh
release-data: install
	@ops/release/stored-data.sh
