# Every target is one line; what it does is a script in ops/dev/ or a program in tests/.
# PROFILE=release builds and installs optimised programs.
SHELL := /bin/bash
.DELETE_ON_ERROR:
.PHONY: help deps build install up down status reset psql demo test twin torture torture-compactor torture-delta torture-embedded torture-mesh crowd histories fuzz bench model lint
SUITES = $(filter tpch tpcds clickbench,$(WHAT))
BENCHES = $(filter compact archive turns,$(WHAT))
BENCH = .local/venv/bin/python tests/bench/$(if $(SUITES),queries.py $(SUITES),$(if $(BENCHES),$(BENCHES).py all,bench.py $(or $(WHAT),all)))
export PROFILE COLDFRONT_CACHE MODE DIR

help: ## this list
	@sed -n 's/^\([a-z-]*\):.*## \(.*\)/  make \1\t\2/p' Makefile | expand -t 18
deps: ## fetch PostgreSQL 18, DuckDB, SeaweedFS and the Python packages into .local/
	@ops/dev/deps.sh
build: deps ## build the extension and the programs
	@ops/dev/build.sh
install: build ## put them into .local/pg18
	@ops/dev/install.sh
.PHONY: package
package: install ## Debian packages and a tar archive for stock PostgreSQL 18, or VERSION=17 or 16, in .local/package; with PROFILE=release
	@ops/package/package.sh $(VERSION)
.PHONY: test-package
test-package: install ## install them in a fresh Debian, as root; VERSION="18 17 16" beside each other
	@ops/package/test.sh $(VERSION)
up: install ## start the local stack and write .local/env
	@ops/dev/stack.sh up
down: ## stop it
	@ops/dev/stack.sh down
status: ## say what runs
	@ops/dev/stack.sh status
reset: ## stop it and delete its data
	@ops/dev/stack.sh reset
psql: ## connect to it
	@ops/dev/stack.sh psql
demo: up ## a real data set in a decoupled and in a tiered table, step by step
	@ops/demo/demo.sh
test: deps ## everything that CI runs
	@ops/dev/test.sh
twin: up ## twin scripts; DIR= another directory, MODE=decoupled|tiered|heap
	@ops/dev/twin.sh
torture: install ## kill things while partitions move to Iceberg; ROUNDS= SEED=
	@.local/venv/bin/python tests/torture/torture.py --rounds $(or $(ROUNDS),200) $(if $(SEED),--seed $(SEED))
torture-compactor: install ## kill the compactor while writers work; ROUNDS= SEED= INSERTS=
	@.local/venv/bin/python tests/torture_compactor/torture.py --rounds $(or $(ROUNDS),100) --inserts $(or $(INSERTS),5000) $(if $(SEED),--seed $(SEED))
torture-embedded: install ## kill a server while it commits to heap and embedded lake; ROUNDS= SEED= VICTIM=server|backend|engine
	@.local/venv/bin/python tests/torture_embedded/torture.py --rounds $(or $(ROUNDS),100) $(if $(SEED),--seed $(SEED)) $(if $(VICTIM),--victim $(VICTIM))
torture-delta: install ## kill server, engine, drains and store while rows of the write path wal change, beside a standby and a backup; ROUNDS= SEED=
	@.local/venv/bin/python tests/torture_delta/torture_delta.py --rounds $(or $(ROUNDS),100) $(if $(SEED),--seed $(SEED))
histories: install ## what clients are told on a server, its standby and another server while things are killed; SECONDS= SEED=
	@.local/venv/bin/python tests/histories/histories.py --seconds $(or $(SECONDS),600) $(if $(SEED),--seed $(SEED))
torture-mesh: install ## kill and stop things while three servers write one table; ROUNDS= SEED= WRITE_PATH=lake|wal
	@.local/venv/bin/python tests/torture_mesh/torture.py --rounds $(or $(ROUNDS),50) $(if $(SEED),--seed $(SEED)) $(if $(WRITE_PATH),--path $(WRITE_PATH))
crowd: install ## many writers on three servers, each of whom has to have a turn; SECONDS=
	@.local/venv/bin/python tests/torture_mesh/crowd.py --seconds $(or $(SECONDS),600)
fuzz: install ## random statements and queries on cold tables and on a heap; STATEMENTS= QUERIES= SOURCE=generator|sqlsmith SEED= MODE=tiered|decoupled|wal KEY=
	@command -v sqlsmith >/dev/null || (source ops/dev/env.sh && source ops/dev/packages.sh && install_packages sqlsmith) || true
	@.local/venv/bin/python tests/fuzz/fuzz.py $(if $(STATEMENTS),--statements $(STATEMENTS)) $(if $(QUERIES),--queries $(QUERIES)) $(if $(SOURCE),--source $(SOURCE)) $(if $(SEED),--seed $(SEED)) $(if $(MODE),--mode $(MODE)) $(if $(KEY),--key $(KEY))
bench: ## side-by-side ratios against heap, postgres_fdw and a plain server; WHAT=writes|scan|point|compact|archive|turns|tpch|tpcds|clickbench
	@PROFILE=release $(MAKE) install && $(BENCH)
model: deps ## check the protocol of several servers in all orders of events, for minutes
	@source ops/dev/env.sh && cargo test --locked --release -p coldfront-bakery --test model -- --ignored --nocapture
.PHONY: smoke
smoke: install ## build for PostgreSQL VERSION=17 or 16, and try each kind of statement there
	@ops/dev/smoke.sh $(VERSION)
lint: deps ## formatting and lints
	@ops/dev/lint.sh
