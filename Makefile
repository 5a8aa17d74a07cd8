# `make help` lists the commands. They need a Rust toolchain, and `make test` also python3 with venv.

.DEFAULT_GOAL := help
.PHONY: help build run test test-cluster test-federation test-postgres test-check verify lints scripts fix wire rows fuzz nemesis nemesis-federation nemesis-proof journey bench bench-federation bench-logins bench-api bench-events bench-postgres bench-peers bench-day bench-pods bench-age bench-floods bench-sleepers bench-soak tidy clients directory-test moving-test ops image image-test kubernetes-test references third-party

CARGO ?= cargo
PYTHON ?= python3
SECONDS ?= 60
SEED ?= 1
STORE ?= $(or $(ALTHING_TEST_STORE),embedded)
VENV := .venv
MYPY := $(VENV)/bin/mypy --config-file tests/pyproject.toml
ALTHING := target/debug/althing
MDBOOK ?= target/mdbook-0.5.2/bin/mdbook
REFERENCES := config:docs/reference/config.md metrics:docs/reference/metrics.md log-fields:docs/reference/log-fields.md \
              api:docs/reference/api.md openapi:docs/reference/openapi.json \
              queues:docs/reference/queues.md single:deploy/config/single.toml cluster:deploy/config/cluster.toml

# The services of the tests are on loopback, where a developer's proxy cannot reach them.
export no_proxy := localhost,127.0.0.0/8,$(or $(no_proxy),$(NO_PROXY))

# Slow tests are marked `slow` in Python, and listed in .config/nextest.toml for Rust. ONLY finds them too.
WITH_SLOW = $(filter full,$(ALTHING_TEST_SIZE))$(ONLY)

# nextest runs the tests of all programs side by side (.config/nextest.toml), but no examples in comments. NEXTEST= does without it.
NEXTEST ?= $(shell command -v cargo-nextest)
RUST_TESTS = $(if $(NEXTEST),$(CARGO) nextest run --workspace $(if $(WITH_SLOW),--profile full) -- $(ONLY),$(CARGO) test --workspace --no-fail-fast -- --skip=::slow_ --test-threads 4 $(ONLY))
# Only doctests have `.rs` in their names; `--doc` would also search the large crates that have `doctest = false`.
# That step compiles all Rust tests while the Python tests run. On fewer than four cores, running both suites at once saves no time.
OTHER_TESTS = $(if $(NEXTEST),--beside examples='nice $(CARGO) test -q --workspace -- .rs') \
	$(if $(and $(NEXTEST),$(filter 1 2 3,$(shell nproc))),,--beside) \
	python='$(VENV)/bin/python -m pytest tests/integration/python -q -rfEs -n 3 $(if $(WITH_SLOW),,-m "not slow") --durations 10 --junit-xml target/test-logs/python.xml'

# `cargo fmt` does not see files that a macro declares.
MODULES = $(shell find server/modules/src -name '*.rs')

# Python that is no test, and all shell scripts.
TOOLS := deploy/book tests/deploy/ops/live.py tests/deploy/image
SHELL_SCRIPTS = $(shell git grep -lE '^\#!.*(bash|/sh)')

# Tables between marks in pages that are written by hand.
TABLES := xeps:docs/developers/specifications.md

EVERYDAY := run build test wire verify fix scripts book clients test-all deb image

help: ## list these commands
	@awk -F ':.*## ' -v everyday='$(EVERYDAY)' '\
		function show(name) { if (name in text) printf "  make %-18s %s\n", name, text[name]; delete text[name] } \
		/^[a-z-]+:.*## / { text[$$1] = $$2; names[++count] = $$1 } \
		END { print "Everyday:"; for (i = 1; i <= split(everyday, first, " "); i++) show(first[i]); \
			print "\nMore tests, benchmarks and packages:"; for (i = 1; i <= count; i++) show(names[i]) }' $(MAKEFILE_LIST)

build: first-build $(ALTHING) ## build target/debug/althing

run: build ## run a development cluster and print a link to chat as alice and bob
	$(ALTHING) dev --nodes 3 --demo --browser --data .dev/cluster

test: build $(VENV)/.installed ## run the usual tests: Rust, wire scripts and Python; ONLY selects Rust tests by name
	@tests/steps $(if $(ONLY),,$(OTHER_TESTS)) rust='nice $(CARGO) test --workspace --no-run && $(RUST_TESTS)'

.PHONY: test-full
test-full: ## run the usual tests and the slow ones, at full size
	ALTHING_TEST_SIZE=full $(MAKE) test

test-cluster: $(ALTHING) ## test clusters with network and disk failures (root, an idle machine); ONLY selects tests
	@tests/steps cluster='$(CARGO) test --workspace --no-fail-fast --test cluster -- --test-threads 1 $(ONLY)' \
		nemesis='env ALTHING_NEMESIS_SCENE=fixed $(MAKE) nemesis SEED=13 SECONDS=60'

test-federation: $(ALTHING) ## test federation while nodes crash (several minutes)
	@tests/steps federation='$(CARGO) test --workspace --no-fail-fast --test federation -- ::slow_ --test-threads 1'

test-postgres: $(ALTHING) $(VENV)/.installed ## run the wire scripts, the tests of servers and a short fault test on PostgreSQL
	@ALTHING_TEST_STORE=postgres ALTHING_TEST_LIFE_CYCLE=all tests/steps \
		wire='$(CARGO) test --workspace --test wire' \
		servers='$(CARGO) test --workspace --no-fail-fast --test server --test federation -- --skip=::slow_' \
		python='$(VENV)/bin/python -m pytest -q -n 3 $(shell grep -l "store_config()" tests/integration/python/test_*.py)' \
		nemesis='env ALTHING_NEMESIS_SCENE=fixed $(MAKE) nemesis STORE=postgres SECONDS=60'

.PHONY: test-life-cycle
test-life-cycle: $(ALTHING) $(VENV)/.installed ## check all rows of the tables in docs/operators/access.md on three nodes; STORE=postgres
	ALTHING_TEST_STORE=$(STORE) ALTHING_TEST_LIFE_CYCLE=all $(VENV)/bin/python -m pytest -q tests/integration/python/test_life_cycle.py

.PHONY: test-health
test-health: $(if $(ALTHING_BIN),,$(ALTHING)) $(VENV)/.installed ## test health notifications with their real delays (root; several minutes)
	[ -x target/ntfy/bin/ntfy ] || ! command -v micromamba >/dev/null || micromamba create -q -y -p $(CURDIR)/target/ntfy -c conda-forge ntfy=2.21
	PATH="$(CURDIR)/target/ntfy/bin:$$PATH" $(VENV)/bin/python -m pytest -q -rs -n 3 --dist load tests/faults/health

.PHONY: test-backup
test-backup: $(if $(ALTHING_BIN),,$(ALTHING)) $(VENV)/.installed ## run the recovery drill and the backup fault tests (needs weed, minio and age 1.3, or micromamba)
	export PATH="$(CURDIR)/target/backup-tools/bin:$$PATH"; \
	{ command -v weed && command -v minio && age-keygen -pq; } >/dev/null 2>&1 || micromamba create -q -y -p $(CURDIR)/target/backup-tools -c conda-forge seaweedfs=4.18 minio-server=2025.01.20 age=1.3 && \
	$(VENV)/bin/python -m pytest -q -rs tests/interop/backup tests/faults/backup

.PHONY: test-clocks
test-clocks: $(if $(ALTHING_BIN),,$(ALTHING)) $(VENV)/.installed ## test wrong system clocks on both stores (apt-get install libfaketime)
	$(VENV)/bin/python -m pytest -q -n 3 --dist load tests/faults/clocks

# A debug build is too slow to fill the store.
.PHONY: test-stalls
test-stalls: $(VENV)/.installed ## test chats beside compaction on a slow disk, and beside a frozen follower (an idle machine)
	test -n "$$ALTHING_BIN" || $(CARGO) build --release -p althing-server --bin althing
	ALTHING_BIN=$${ALTHING_BIN:-$(CURDIR)/target/release/althing} $(VENV)/bin/python -m pytest -q -rP tests/faults/stalls

ALL_TESTS := test test-backup test-clocks test-cluster test-federation test-health test-life-cycle test-postgres session-model simulation nemesis nemesis-federation clients comparison-test web web-test http-test proxy-test test-calls ops test-stalls

.PHONY: test-all
test-all: ## run the usual, cluster, federation, PostgreSQL, fault and client tests with a fresh SEED (root; over an hour)
	@seed=$(if $(filter file,$(origin SEED)),$$(date +%s),$(SEED)); failed=; \
	for target in $(ALL_TESTS); do \
		printf '\n== make %s SEED=%s (%s)\n' $$target $$seed $$(date +%T); \
		ALTHING_TEST_SIZE=full $(MAKE) $$target SEED=$$seed || failed="$$failed $$target"; \
	done; \
	[ -z "$$failed" ] || { echo "failed with SEED=$$seed:$$failed"; exit 1; }

verify: lints tidy ## check format, lints, project rules and dependencies; changes nothing

# `--all-targets` omits the test programs that have `test = false`.
lints: lint-format lint-dependencies lint-fuzz
	$(CARGO) clippy --workspace --all-targets -- -D warnings
	$(CARGO) clippy --workspace --test cluster --test nemesis -- -D warnings

.PHONY: lint-format lint-dependencies lint-fuzz
lint-format:
	$(CARGO) fmt --all --check
	rustfmt --check $(MODULES)

lint-fuzz:
	cd proto/fuzz && $(CARGO) fmt --check && $(CARGO) clippy --locked --no-default-features -- -D warnings

lint-dependencies:
	@if command -v cargo-deny >/dev/null; then \
		$(CARGO) deny check bans licenses sources; \
	else \
		echo "skipped: cargo-deny is not installed (cargo install --locked cargo-deny)"; \
	fi

scripts: $(VENV)/.lint ## check Python and shell scripts with ruff, mypy and shellcheck
	$(VENV)/bin/ruff check tests
	$(VENV)/bin/ruff format --check tests
	$(VENV)/bin/ruff check --config tests/pyproject.toml deploy/book
	$(VENV)/bin/ruff format --check --config tests/pyproject.toml deploy/book
	$(MYPY) --disallow-untyped-defs tests/support/harness
	$(MYPY) $(TOOLS)
	$(MYPY) tests/interop/servers
	$(MYPY) --disallow-untyped-defs tests/interop/comparison
	$(MYPY) --disallow-untyped-defs tests/interop/proxies
	$(MYPY) --disallow-untyped-defs tests/interop/calls/network.py
	$(MYPY) tests/deploy/package
	MYPYPATH=tests/integration/python $(MYPY) tests/interop/moving
	$(MYPY) tests/benches
	MYPYPATH=tests/benches $(MYPY) tests/interop/api/ejabberd.py
	$(MYPY) tests/deploy/kubernetes
	$(MYPY) --disallow-untyped-defs tests/interop/desktop
	shellcheck $(SHELL_SCRIPTS)

fix: ## format the code, apply lint suggestions and regenerate the reference pages
	$(CARGO) clippy --workspace --all-targets --fix --allow-dirty --allow-staged
	$(CARGO) fmt --all
	rustfmt $(MODULES)
	$(MAKE) references

references: $(ALTHING)
	@for pair in $(REFERENCES); do \
		$(ALTHING) reference $${pair%%:*} > $${pair#*:}.new && mv $${pair#*:}.new $${pair#*:} || exit 1; \
	done
	@$(PYTHON) tests/integration/python/test_api_promises.py
	@for pair in $(TABLES); do \
		$(ALTHING) reference $${pair%%:*} > $${pair#*:}.table && \
		awk -v name=$${pair%%:*} -v table=$${pair#*:}.table '\
			index($$0, "<!-- End of what `althing reference " name "` made") { inside = 0 } !inside { print } \
			index($$0, "<!-- Made by `althing reference " name "`") { inside = 1; while ((getline row < table) > 0) print row }' \
			$${pair#*:} > $${pair#*:}.new && mv $${pair#*:}.new $${pair#*:} && rm $${pair#*:}.table || exit 1; \
	done
	@$(PYTHON) tests/integration/python/test_doap.py

.PHONY: book
book: $(MDBOOK) ## build the manual as a site in target/book, and check its links
	$(PYTHON) deploy/book/build.py $(MDBOOK)

# conda-forge has it built. Compiling it takes some minutes.
target/mdbook-%/bin/mdbook:
	if command -v micromamba >/dev/null; then micromamba create -q -y -p $(CURDIR)/target/mdbook-$* -c conda-forge mdbook=$*; \
	else $(CARGO) install --locked --root target/mdbook-$* --version $* mdbook; fi

target/geckodriver-%/bin/geckodriver:
	if command -v micromamba >/dev/null; then micromamba create -q -y -p $(CURDIR)/target/geckodriver-$* -c conda-forge geckodriver=$*; \
	else $(CARGO) install --locked --root target/geckodriver-$* --version $* geckodriver; fi

# What is linked into the binary on Linux. The text above the table is written by hand.
third-party: ## regenerate the list of libraries in deploy/THIRD-PARTY.md
	@sed '/^|---/q' deploy/THIRD-PARTY.md > deploy/THIRD-PARTY.md.new
	@$(CARGO) tree --locked -p althing-server -e normal --target x86_64-unknown-linux-gnu --no-dedupe \
		--prefix none --format '| {p} | {l} | {r} |' | sed 's/ (proc-macro)//' | grep -v '^| althing-' | LC_ALL=C sort -u \
		>> deploy/THIRD-PARTY.md.new
	@mv deploy/THIRD-PARTY.md.new deploy/THIRD-PARTY.md

wire: $(ALTHING) ## run the wire scripts only; ONLY selects scripts
	$(CARGO) test --workspace --test wire -- $(ONLY)

tidy: ## check layers, file sizes and paths in the docs
	$(CARGO) test -q --workspace --test tidy

rows: ## list the required behaviours and the tests of each
	$(CARGO) test -q --workspace --test rows -- --nocapture

# Sanitizers need a nightly compiler, and the parsers have no unsafe code for them to check.
fuzz: ## fuzz each parser for SECONDS (default 60); ONLY names targets
	@command -v cargo-fuzz >/dev/null || $(CARGO) install --locked --debug cargo-fuzz
	@cd proto && targets="$(or $(ONLY),$$($(CARGO) fuzz list))" && for target in $$targets; do \
		echo "== $$target for $(SECONDS) s"; \
		mkdir -p fuzz/corpus/$$target; \
		$(CARGO) fuzz run --sanitizer none $$target fuzz/corpus/$$target fuzz/seeds/$$target -- \
			-max_total_time=$(SECONDS) -max_len=65536 -timeout=30 -print_final_stats=1 || exit 1; \
	done

nemesis: $(ALTHING) ## test message delivery while nodes fail; SEED (default 1), SECONDS (default 60), STORE=postgres
	@ALTHING_TEST_STORE=$(STORE) ALTHING_NEMESIS_SEED=$(SEED) ALTHING_NEMESIS_SECONDS=$(SECONDS) \
		$(CARGO) test -q --workspace --test nemesis

nemesis-federation: $(ALTHING) ## run that fault test between two clusters that federate
	@ALTHING_NEMESIS_SEED=$(SEED) ALTHING_NEMESIS_SECONDS=$(SECONDS) $(CARGO) test -q --workspace --test federation -- nemesis:: --nocapture

.PHONY: session-model
session-model: ## drive the session's state machines through random orders of events; SEED (default 1), RUNS (default 100,000)
	@ALTHING_MODEL_SEED=$$(($(SEED) * 1000000)) ALTHING_MODEL_RUNS=$(or $(RUNS),100000) $(CARGO) test -q --workspace --lib -- session::tests::promises

SIMULATE = $(CARGO) test --profile simulation -p althing-simulation --test simulation -- --nocapture

.PHONY: simulation simulation-proof
simulation: ## run clusters with faults in simulated time; SEED (default 1), RUNS (default 100), SCENE
	@ALTHING_SIMULATION_SEED=$(SEED) ALTHING_SIMULATION_RUNS=$(RUNS) ALTHING_SIMULATION_SCENE=$(SCENE) $(SIMULATE) slow_seeds

simulation-proof: ## check that the simulation finds deliberate bugs
	@$(SIMULATE) ::slow_ --skip slow_seeds

# Optimized, because seven debug builds are too many for a small machine.
journey: ## test message delivery while a server grows to seven nodes and shrinks to one
	$(CARGO) build --release -p althing-server --bin althing
	@ALTHING_BIN=$(CURDIR)/target/release/althing ALTHING_NEMESIS_SCENE=journey $(CARGO) test -q --workspace --test nemesis

# Each bug, with the violation that must reveal it in one of three runs: the timing of the faults varies.
NEMESIS_FAULTS := ack-before-commit:wrong_count drain-deletes:lost handled-not-committed:wrong_count

nemesis-proof: ## check that the fault test finds deliberate bugs
	$(CARGO) build -p althing-server --bin althing --features faults
	@mkdir -p target/faults
	cp $(ALTHING) target/faults/althing
	$(CARGO) build -p althing-server --bin althing
	@for pair in $(NEMESIS_FAULTS); do \
		fault=$${pair%%:*}; breach=$$(echo $${pair#*:} | tr _ ' '); log=target/faults/$$fault.log; echo "== $$fault"; \
		for seed in $(SEED) $$(($(SEED) + 1)) $$(($(SEED) + 2)) none; do \
			if [ $$seed = none ]; then echo "NOT found by $$breach: $$fault"; exit 1; fi; \
			ALTHING_NEMESIS_SCENE=fixed ALTHING_FAULT=$$fault ALTHING_BIN=$(CURDIR)/target/faults/althing ALTHING_NEMESIS_SEED=$$seed \
				ALTHING_NEMESIS_SECONDS=$(SECONDS) $(CARGO) test -q --workspace --test nemesis > $$log 2>&1 || true; \
			grep '^nemesis ' $$log; \
			if grep '^breaches in all' $$log | grep "\"$$breach\""; then break; fi; \
		done; \
	done

bench: ## run the benchmarks
	$(CARGO) bench -p althing-server -p althing-cluster
	$(CARGO) build --release -p althing-server
	$(CARGO) bench -p althing-tests --bench scaling

# Benchmarks measure the build that packages have. PROFILE=release compiles much faster.
PROFILE ?= dist
BENCH_BIN = ALTHING_BIN=$${ALTHING_BIN:-$(CURDIR)/target/$(PROFILE)/althing}

.PHONY: bench-binary
bench-binary:
	test -n "$$ALTHING_BIN" || $(CARGO) build --profile $(PROFILE) -p althing-server --bin althing

bench-federation: bench-binary $(VENV)/.installed ## compare the CPU time of a federated message with that of Prosody (root)
	$(BENCH_BIN) PYTHONPATH=tests/support $(VENV)/bin/python tests/interop/servers/bench.py

bench-logins: bench-binary $(VENV)/.installed ## compare the round trips and the CPU time of logins by token and by password
	$(BENCH_BIN) PYTHONPATH=tests/support $(VENV)/bin/python tests/benches/logins.py

bench-postgres: bench-binary $(VENV)/.installed ## compare the CPU time of a stored message with that of ejabberd, and four nodes with one (root)
	$(BENCH_BIN) PYTHONPATH=tests/support $(VENV)/bin/python tests/benches/postgres.py $(ONLY)

.PHONY: bench-conversations
bench-conversations: bench-binary $(VENV)/.installed ## time the first page of 50 and of 5,000 conversations
	$(BENCH_BIN) PYTHONPATH=tests/support $(VENV)/bin/python tests/benches/conversations.py

bench-api: bench-binary $(VENV)/.installed ## compare the CPU time of requests to the HTTP API with that of ejabberd (root)
	$(BENCH_BIN) PYTHONPATH=tests/support $(VENV)/bin/python tests/benches/api.py $(OPTIONS)

# The flag $(1) with the variable $(2), if the user has set it. The defaults are in the scripts.
option = $(if $(and $(filter command environment,$(origin $(2))),$($(2))),--$(1) $($(2)))

bench-peers: bench-binary $(VENV)/.installed ## compare CPU time, latency and memory with Prosody, ejabberd and BASELINE=FILE (root); ONLY, SERVERS, SECONDS
	$(BENCH_BIN) PYTHONPATH=tests/support $(VENV)/bin/python tests/benches/peers.py \
		$(call option,baseline,BASELINE) $(call option,only,ONLY) $(call option,servers,SERVERS) $(call option,seconds,SECONDS) $(OPTIONS)

bench-day: bench-binary $(VENV)/.installed ## compare Althing with ejabberd in the busiest hour of 10,000 phones (root); SERVERS, SECONDS, USERS, CACHE
	$(BENCH_BIN) PYTHONPATH=tests/support:tests/benches $(VENV)/bin/python tests/benches/day/run.py \
		$(call option,servers,SERVERS) $(call option,seconds,SECONDS) $(call option,users,USERS) $(call option,cache,CACHE) $(OPTIONS)

bench-pods: bench-binary $(VENV)/.installed ## measure the work per pod for the same phones on 1, 3, 6 and 9 pods (root); PODS, STORES, PHONES, QUOTA, SECONDS, USERS, CACHE
	$(BENCH_BIN) PYTHONPATH=tests/support:tests/benches $(VENV)/bin/python tests/benches/day/pods.py \
		$(call option,pods,PODS) $(call option,stores,STORES) $(call option,phones,PHONES) $(call option,quota,QUOTA) \
		$(call option,seconds,SECONDS) $(call option,users,USERS) $(call option,cache,CACHE) $(OPTIONS)

bench-events: bench-binary $(VENV)/.installed ## compare the CPU time of a message without events, and with a webhook, filters or a plug-in (root); SECONDS, BASELINE
	$(BENCH_BIN) PYTHONPATH=tests/support $(VENV)/bin/python tests/benches/events.py \
		$(call option,baseline,BASELINE) $(call option,seconds,SECONDS) $(OPTIONS)

bench-floods: bench-binary $(VENV)/.installed ## measure the latency of quiet users beside accounts that flood (root); ONLY, NODES, SECONDS, BASELINE
	$(BENCH_BIN) PYTHONPATH=tests/support $(VENV)/bin/python tests/benches/floods.py \
		$(call option,baseline,BASELINE) $(call option,only,ONLY) $(call option,nodes,NODES) $(call option,seconds,SECONDS) $(OPTIONS)

bench-sleepers: bench-binary $(VENV)/.installed ## measure sessions without a connection, and chat beside them (root); SESSIONS, NODES, SECONDS
	$(BENCH_BIN) PYTHONPATH=tests/support $(VENV)/bin/python tests/benches/sleepers.py \
		$(call option,sessions,SESSIONS) $(call option,nodes,NODES) $(call option,seconds,SECONDS) $(OPTIONS)

bench-age: bench-binary $(VENV)/.installed ## measure throughput, written bytes and latency while the store grows (root); MESSAGES, NODES, BASELINE
	$(BENCH_BIN) PYTHONPATH=tests/support $(VENV)/bin/python tests/benches/age.py \
		$(call option,baseline,BASELINE) $(call option,messages,MESSAGES) $(call option,nodes,NODES) $(OPTIONS)

bench-soak: bench-binary $(VENV)/.installed ## check that memory, descriptors and latency do not grow under a steady load (root); MINUTES, NODES, RATE
	$(BENCH_BIN) PYTHONPATH=tests/support $(VENV)/bin/python tests/benches/soak.py \
		$(call option,minutes,MINUTES) $(call option,nodes,NODES) $(call option,rate,RATE) $(OPTIONS)

clients: $(ALTHING) $(VENV)/.installed ## test with real clients, a gateway, Prosody and ejabberd (root; installs them); ONLY selects checks
	tests/interop/clients/run $(ONLY)

.PHONY: comparison-test
comparison-test: $(if $(ALTHING_BIN),,$(ALTHING)) $(VENV)/.installed ## compare what clients receive from Althing, Prosody and ejabberd (root; installs them); ONLY selects scripts
	PYTHONPATH=tests/support $(VENV)/bin/python tests/interop/comparison/run.py $(ONLY) $(OPTIONS)

.PHONY: web web-test
web: server/web/node_modules/.package-lock.json ## check the browser library and web chat with ESLint, tsc, unit tests and Vite (Node 20)
	cd server/web && npm run --silent lint && npm test --silent

web-test: $(if $(ALTHING_BIN),,$(ALTHING)) $(VENV)/.installed ## test the browser library in Chromium, with a failing node (root; installs it)
	tests/interop/clients/run library

server/web/node_modules/.package-lock.json: server/web/package-lock.json
	cd server/web && npm ci --silent --ignore-scripts

.PHONY: desktop-test
desktop-test: $(if $(ALTHING_BIN),,$(ALTHING)) $(VENV)/.installed ## test with Gajim and Dino under Xvfb (root; installs them below target/)
	PYTHONPATH=tests/support $(VENV)/bin/python tests/interop/desktop/run.py

.PHONY: test-api
test-api: $(if $(ALTHING_BIN),,$(ALTHING)) $(VENV)/.installed $(VENV)/api/.installed ## test the HTTP API with schemathesis, generated clients and ejabberd (root)
	$(VENV)/api/bin/python -m pytest tests/interop/api -q
	PYTHONPATH=tests/support:tests/benches $(VENV)/bin/python tests/interop/api/ejabberd.py

.PHONY: test-acme
test-acme: $(ALTHING) $(VENV)/.installed ## test certificates by ACME against pebble (apt-get install pebble)
	$(VENV)/bin/python -m pytest tests/interop/acme -q

test-check: $(if $(ALTHING_BIN),,$(ALTHING)) $(VENV)/.installed ## test althing check against dnsmasq, nginx and coturn (root; needs these packages)
	$(VENV)/bin/python -m pytest tests/interop/check -q

.PHONY: test-calls
test-calls: $(if $(ALTHING_BIN),,$(ALTHING)) $(VENV)/.installed ## make calls between Chromium and Firefox through coturn (root; installs them)
	$(VENV)/bin/python -m pytest tests/interop/calls -q

.PHONY: http-test
http-test: $(if $(ALTHING_BIN),,$(ALTHING)) $(VENV)/.installed ## test webhooks and filters with nginx, Express and Tinyproxy (root; installs them)
	@for pair in nginx:nginx-light tinyproxy:tinyproxy-bin npm:npm; do command -v $${pair%:*} >/dev/null || \
		{ apt-get update -qq && apt-get install -y -qq --no-install-recommends $${pair#*:}; } || exit 1; done
	cd tests/interop/receivers && { npm ls >/dev/null 2>&1 || npm ci --silent; }
	$(VENV)/bin/python -m pytest tests/interop/receivers -q

# One process for each proxy, because the tests mostly wait for timeouts to pass.
.PHONY: proxy-test
proxy-test: $(if $(ALTHING_BIN),,$(ALTHING)) $(VENV)/.installed ## test the manual's nginx, Caddy, Traefik and HAProxy configurations (root, micromamba; installs them)
	PYTHONPATH=tests/support $(VENV)/bin/python tests/interop/proxies/programs.py
	$(VENV)/bin/python -m pytest tests/interop/proxies -q -n 4 --dist loadgroup

directory-test: $(if $(ALTHING_BIN),,$(ALTHING)) $(VENV)/.installed ## test the synchronization with OpenLDAP and Samba (root; installs them)
	$(VENV)/bin/python -m pytest tests/interop/directories -q

moving-test: $(if $(ALTHING_BIN),,$(ALTHING)) $(VENV)/.installed ## test the import with real Prosody and ejabberd servers (root; installs them)
	PYTHONPATH=tests/support $(VENV)/bin/python tests/interop/moving/run.py

.PHONY: groups-test
groups-test: $(if $(ALTHING_BIN),,$(ALTHING)) $(VENV)/.installed ## test a shared roster group of 5,000 members on both stores
	ALTHING_GROUP_MEMBERS=5000 $(VENV)/bin/python -m pytest tests/integration/python/test_groups.py -q -rP -k size

.PHONY: bench-import
bench-import: bench-binary $(VENV)/.installed ## measure the import of 100,000 and 1,000,000 archived messages from PostgreSQL; MESSAGES
	$(BENCH_BIN) PYTHONPATH=tests/support $(VENV)/bin/python tests/interop/moving/bench.py $(MESSAGES) $(OPTIONS)

.PHONY: bench-dump
bench-dump: bench-binary $(VENV)/.installed ## check that reading a MySQL dump of 2 GiB needs bounded memory; MIB
	$(BENCH_BIN) PYTHONPATH=tests/support $(VENV)/bin/python tests/interop/moving/large_dump.py $(or $(MIB),2048)

ops: $(VENV)/.ops ## check the manifests, alerts, dashboard and compose file in deploy/ and k8s/
	PATH="$(CURDIR)/$(VENV)/bin:$$PATH" $(VENV)/bin/python -m pytest tests/deploy/ops -q -n 2 --dist loadfile

.PHONY: deb dist release package-test release-test
deb: ## build a Debian package in target/dist; BINARY=FILE packs an existing program
	deploy/package/build deb

dist: ## build a tarball with a static program in target/dist; BINARY=FILE as above
	deploy/package/build tar

release: ## build and sign all files of a release in target/dist; SIGNING_KEY=FINGERPRINT
	deploy/release

release-test: $(if $(ALTHING_BIN),,$(ALTHING)) $(VENV)/.installed ## install from the apt repository of a release, in an empty Debian root (root)
	PYTHONPATH=tests/support $(VENV)/bin/python tests/deploy/package/release.py

package-test: $(if $(ALTHING_BIN),,$(ALTHING)) $(VENV)/.installed ## follow docs/operators/install.md with the package on an empty Debian system (root)
	PYTHONPATH=tests/support $(VENV)/bin/python tests/deploy/package/run.py

image: ## build the container image althing:dev
	deploy/image/build

image-test: $(VENV)/.ops ## test the image as a cluster of three containers (root, Docker)
	tests/deploy/ops/tools image
	$(VENV)/bin/python tests/deploy/image/run.py

kubernetes-test: $(VENV)/.ops ## test the Helm chart on kubectl's current cluster; STEPS selects steps
	PATH="$(CURDIR)/$(VENV)/bin:$$PATH" PYTHONPATH=tests/support $(VENV)/bin/python tests/deploy/kubernetes/run.py $(STEPS)

.PHONY: first-build
first-build:
	@test -x $(ALTHING) || echo "the first build takes 5 to 10 minutes on two cores"

# Cargo knows what has changed, so it is always asked. The tests need these features, so with them the libraries are
# compiled only once.
.PHONY: $(ALTHING)
$(ALTHING):
	$(CARGO) build -p althing-server --bin althing --features althing-node/testing,tokio/test-util

# Installed again when the pinned versions change.
$(VENV)/.installed: tests/support/requirements.txt
	@$(PYTHON) -c 'import ensurepip, venv' 2>/dev/null || { \
		echo "python3 with venv is needed: apt-get install python3-venv"; exit 1; }
	$(PYTHON) -m venv $(VENV)
	$(VENV)/bin/python -m pip install --quiet --disable-pip-version-check -r tests/support/requirements.txt
	@touch $@

$(VENV)/api/.installed: tests/interop/api/requirements.txt $(VENV)/.installed
	$(PYTHON) -m venv $(VENV)/api
	$(VENV)/api/bin/python -m pip install --quiet --disable-pip-version-check -r tests/interop/api/requirements.txt
	@touch $@

$(VENV)/.lint: tests/lint/requirements.txt $(VENV)/.installed
	@command -v shellcheck >/dev/null || { echo "shellcheck is needed: apt-get install shellcheck"; exit 1; }
	$(VENV)/bin/python -m pip install --quiet --disable-pip-version-check -r tests/lint/requirements.txt
	@touch $@

$(VENV)/.ops: tests/deploy/ops/requirements.txt tests/deploy/ops/tools $(VENV)/.installed
	$(VENV)/bin/python -m pip install --quiet --disable-pip-version-check -r tests/deploy/ops/requirements.txt
	PYTHON=$(VENV)/bin/python tests/deploy/ops/tools
	@touch $@
