# The doors of this repository. `make verify` never writes; `make fix` may.
# Recipes that a fresh machine needs: a Rust toolchain, and python3 with venv for `make test`.

.DEFAULT_GOAL := help
.PHONY: help run test test-cluster test-federation verify scripts fix wire rows fuzz nemesis nemesis-federation nemesis-proof journey bench bench-federation tidy clients ops image image-test kubernetes-test references third-party

CARGO ?= cargo
PYTHON ?= python3
SECONDS ?= 60
SEED ?= 1
FUZZ_TARGETS := xml_reader own_xml stream_machine jid server_outgoing server_incoming foreign_lua foreign_erlang foreign_xml
VENV := .venv
ALTHING := target/debug/althing
REFERENCES := config:docs/reference/config.md metrics:docs/reference/metrics.md log-fields:docs/reference/log-fields.md \
              queues:docs/reference/queues.md single:deploy/config/single.toml cluster:deploy/config/cluster.toml

# `cargo fmt` does not see files that a macro declares.
MODULES = $(shell find server/src/modules -name '*.rs')

# Python that is no test, and all shell scripts.
TOOLS := tests/ops/live.py tests/image
SHELL_SCRIPTS = $(shell git grep -lE '^\#!.*(bash|/sh)')

# Tables between marks in pages that are written by hand.
TABLES := xeps:docs/specifications.md

help: ## list these doors
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-12s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

run: first-build ## build, then run three nodes as one server with the accounts alice and bob; Ctrl-C stops them
	$(CARGO) build -p althing-server --bin althing
	$(ALTHING) dev --nodes 3 --demo --data .dev/cluster

test: first-build $(ALTHING) $(VENV)/.installed ## run the tests of every day: Rust, wire scripts on one node and on three, slixmpp
	@tests/steps rust='$(CARGO) test --workspace --no-fail-fast -- --skip=::slow_' slixmpp='$(VENV)/bin/python -m pytest tests/python -q -rfEs'

test-cluster: $(ALTHING) ## run the tests that need root, minutes, or a machine with nothing else to do
	@tests/steps cluster='$(CARGO) test --workspace --no-fail-fast --test cluster' \
		nemesis='env ALTHING_NEMESIS_SCENE=fixed $(MAKE) nemesis SEED=13 SECONDS=60'

test-federation: $(ALTHING) ## run the tests in which servers that federate crash; they take minutes
	@tests/steps federation='$(CARGO) test --workspace --no-fail-fast --test federation -- ::slow_ --test-threads 1'

verify: ## check format, lints, the tidy rules, and dependencies when cargo-deny is installed
	$(CARGO) fmt --all --check
	rustfmt --check $(MODULES)
	$(CARGO) clippy --workspace --all-targets -- -D warnings
	$(CARGO) test -q --workspace --test tidy
	@if command -v cargo-deny >/dev/null; then \
		$(CARGO) deny check bans licenses sources; \
	else \
		echo "skipped: cargo-deny is not installed (cargo install --locked cargo-deny)"; \
	fi

scripts: $(VENV)/.lint ## check the scripts: ruff, mypy, shellcheck
	$(VENV)/bin/ruff check tests
	$(VENV)/bin/ruff format --check tests
	MYPYPATH=tests/python $(VENV)/bin/mypy $(TOOLS)
	MYPYPATH=tests/python $(VENV)/bin/mypy tests/interop
	$(VENV)/bin/mypy tests/kubernetes
	shellcheck $(SHELL_SCRIPTS)

fix: ## format, apply lint suggestions, write the reference pages anew
	$(CARGO) clippy --workspace --all-targets --fix --allow-dirty --allow-staged
	$(CARGO) fmt --all
	rustfmt $(MODULES)
	$(MAKE) references

references: $(ALTHING)
	@for pair in $(REFERENCES); do \
		$(ALTHING) reference $${pair%%:*} > $${pair#*:}.new && mv $${pair#*:}.new $${pair#*:} || exit 1; \
	done
	@for pair in $(TABLES); do \
		$(ALTHING) reference $${pair%%:*} > $${pair#*:}.table && \
		awk -v name=$${pair%%:*} -v table=$${pair#*:}.table '\
			index($$0, "<!-- End of what `althing reference " name "` made") { inside = 0 } !inside { print } \
			index($$0, "<!-- Made by `althing reference " name "`") { inside = 1; while ((getline row < table) > 0) print row }' \
			$${pair#*:} > $${pair#*:}.new && mv $${pair#*:}.new $${pair#*:} && rm $${pair#*:}.table || exit 1; \
	done

# What is linked into the binary on Linux. The text above the table is written by hand.
third-party: ## write the list of libraries in deploy/THIRD-PARTY.md anew
	@sed '/^|---/q' deploy/THIRD-PARTY.md > deploy/THIRD-PARTY.md.new
	@$(CARGO) tree --locked -p althing-server -e normal --target x86_64-unknown-linux-gnu --no-dedupe \
		--prefix none --format '| {p} | {l} | {r} |' | sed 's/ (proc-macro)//' | grep -v '^| althing-' | LC_ALL=C sort -u \
		>> deploy/THIRD-PARTY.md.new
	@mv deploy/THIRD-PARTY.md.new deploy/THIRD-PARTY.md

wire: $(ALTHING) ## run the wire scripts only
	$(CARGO) test --workspace --test wire

tidy: ## let the house read itself
	$(CARGO) test -q --workspace --test tidy

rows: ## list the behaviours that are owed, each with the tests that name it
	$(CARGO) test -q --workspace --test rows -- --nocapture

fuzz: ## fuzz each target for SECONDS (default 60); needs the nightly toolchain
	@command -v cargo-fuzz >/dev/null || $(CARGO) install --locked cargo-fuzz
	@for target in $(FUZZ_TARGETS); do \
		echo "== $$target for $(SECONDS) s"; \
		mkdir -p proto/fuzz/corpus/$$target; \
		(cd proto && $(CARGO) +nightly fuzz run $$target fuzz/corpus/$$target fuzz/seeds/$$target -- \
			-max_total_time=$(SECONDS) -max_len=65536) || exit 1; \
	done

nemesis: $(ALTHING) ## clients on five nodes under faults and changes of members that SEED chooses, for SECONDS (default 60); then all they saw is checked
	@ALTHING_NEMESIS_SEED=$(SEED) ALTHING_NEMESIS_SECONDS=$(SECONDS) $(CARGO) test -q --workspace --test nemesis

nemesis-federation: $(ALTHING) ## the same for users of two clusters that federate, while nodes are killed, paused and stopped
	@ALTHING_NEMESIS_SEED=$(SEED) ALTHING_NEMESIS_SECONDS=$(SECONDS) $(CARGO) test -q --workspace --test federation -- nemesis:: --nocapture

# Optimized, because seven debug builds are too many for a small machine.
journey: ## the same clients while one server grows to seven nodes and shrinks to one again
	$(CARGO) build --release -p althing-server --bin althing
	@ALTHING_BIN=$(CURDIR)/target/release/althing ALTHING_NEMESIS_SCENE=journey $(CARGO) test -q --workspace --test nemesis

# Each must be found by what it breaks, in one of three runs: the faults do not always strike at the right moment.
NEMESIS_FAULTS := ack-before-commit:wrong_count drain-deletes:lost handled-not-committed:wrong_count

nemesis-proof: ## make mistakes on purpose, in a build of its own, and see that `make nemesis` finds each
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

bench-federation: $(VENV)/.installed ## compare the processor time of a message between two Althings and two Prosodys (root)
	test -n "$$ALTHING_BIN" || $(CARGO) build --release -p althing-server --bin althing
	ALTHING_BIN=$${ALTHING_BIN:-$(CURDIR)/target/release/althing} PYTHONPATH=tests/python $(VENV)/bin/python tests/interop/bench.py

clients: $(ALTHING) $(VENV)/.installed ## drive profanity, xmpp.js, Strophe.js, Converse (in Chromium) and biboumi against a fresh node, and Converse against three; federate with Prosody and ejabberd; installs them when missing
	tests/clients/run

ops: $(VENV)/.ops ## check deploy/ and k8s/: manifests, alerts, dashboard, compose file; installs what is missing
	PATH="$(CURDIR)/$(VENV)/bin:$$PATH" $(VENV)/bin/python -m pytest tests/ops -q

image: ## build the runtime image althing:dev around a static binary (profile dist)
	deploy/image/build

image-test: $(VENV)/.ops ## build the image, run three containers as a cluster, let two clients talk (root, Docker)
	tests/ops/tools image
	$(VENV)/bin/python tests/image/run.py

kubernetes-test: $(VENV)/.ops ## install, scale, restart and restore the chart on the cluster of kubectl while clients chat; STEPS selects steps
	PATH="$(CURDIR)/$(VENV)/bin:$$PATH" $(VENV)/bin/python tests/kubernetes/run.py $(STEPS)

# On two cores. Later builds take seconds.
.PHONY: first-build
first-build:
	@test -x $(ALTHING) || echo "the first build takes 4 to 9 minutes on two cores"

# Cargo knows what has changed, so it is always asked. With the whole workspace and a test, the libraries get the same
# features as for all tests, and are compiled once.
.PHONY: $(ALTHING)
$(ALTHING):
	$(CARGO) build --workspace --bin althing --test tidy

# Made anew when the pins change.
$(VENV)/.installed: tests/python/requirements.txt
	@$(PYTHON) -c 'import ensurepip, venv' 2>/dev/null || { \
		echo "python3 with venv is needed: apt-get install python3-venv"; exit 1; }
	$(PYTHON) -m venv $(VENV)
	$(VENV)/bin/python -m pip install --quiet --disable-pip-version-check -r tests/python/requirements.txt
	@touch $@

$(VENV)/.lint: tests/lint.txt $(VENV)/.installed
	@command -v shellcheck >/dev/null || { echo "shellcheck is needed: apt-get install shellcheck"; exit 1; }
	$(VENV)/bin/python -m pip install --quiet --disable-pip-version-check -r tests/lint.txt
	@touch $@

$(VENV)/.ops: tests/ops/requirements.txt tests/ops/tools $(VENV)/.installed
	$(VENV)/bin/python -m pip install --quiet --disable-pip-version-check -r tests/ops/requirements.txt
	PYTHON=$(VENV)/bin/python tests/ops/tools
	@touch $@
