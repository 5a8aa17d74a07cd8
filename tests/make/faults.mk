# Tests with faults and random input

test-cluster: $(SERVER) ## test clusters with network and disk failures (root, an idle machine); ONLY selects tests
	@$(if $(ONLY),,tests/releases/with last --) tests/steps \
		cluster='$(CARGO) test --workspace --no-fail-fast --test cluster -- --test-threads 1 $(ONLY)' \
		nemesis='ALTHING_TEST_STORE=$(STORE) ALTHING_NEMESIS_SCENE=fixed $(call nemesis,13,60)'

test-federation: $(SERVER) ## test federation while nodes crash (several minutes)
	@tests/steps federation='$(CARGO) test --workspace --no-fail-fast --test federation -- ::slow_ --test-threads 1'

test-health: $(SERVER) $(VENV)/.installed ## test health notifications with their real delays (root; several minutes)
	[ -x target/ntfy/bin/ntfy ] || ! command -v micromamba >/dev/null || micromamba create -q -y -p $(CURDIR)/target/ntfy -c conda-forge ntfy=2.21
	PATH="$(CURDIR)/target/ntfy/bin:$$PATH" $(PYTEST) -q -rs -n 3 --dist load tests/faults/health

test-monitoring: $(SERVER) $(VENV)/.ops ## test the alerts and the dashboard's first screen with a real Prometheus (about 15 minutes)
	PATH="$(CURDIR)/$(VENV)/bin:$$PATH" $(PYTEST) -q -rs -n 3 --dist load tests/faults/monitoring

test-backup: $(SERVER) $(VENV)/.installed ## run the recovery drill and the backup fault tests (needs weed, minio, rclone and age 1.3, or micromamba)
	export PATH="$(CURDIR)/target/backup-tools/bin:$$PATH"; \
	{ command -v weed && command -v minio && command -v rclone && age-keygen -pq; } >/dev/null 2>&1 || micromamba create -q -y -p $(CURDIR)/target/backup-tools -c conda-forge seaweedfs=4.18 minio-server=2025.01.20 rclone age=1.3 && \
	tests/releases/with last older -- $(PYTEST) -q -rs tests/interop/backup tests/faults/backup

test-clocks: $(SERVER) $(VENV)/.installed ## test wrong system clocks on both stores (installs libfaketime)
	@tests/make/require libfaketime
	$(PYTEST) -q -n 3 --dist load tests/faults/clocks

test-patroni: $(SERVER) $(VENV)/.installed target/patroni/.installed ## test chats during failovers of the manual's Patroni recipe (needs etcd or micromamba; ten minutes)
	export PATH="$(CURDIR)/target/patroni/bin:$(CURDIR)/target/etcd/bin:$$PATH"; \
	command -v etcd >/dev/null || micromamba create -q -y -p $(CURDIR)/target/etcd -c conda-forge etcd=3.4 && \
	$(PYTEST) -q -rfEP tests/faults/patroni

# A debug build is too slow to fill the store.
test-stalls: $(OPTIMIZED_SERVER) $(VENV)/.installed ## test chats beside compaction on a slow disk, and beside a frozen follower (an idle machine)
	$(WITH_OPTIMIZED) $(PYTEST) -q -rP tests/faults/stalls

# Runs the fault test with the seed $(1) for $(2) seconds.
nemesis = ALTHING_NEMESIS_SEED=$(1) ALTHING_NEMESIS_SECONDS=$(2) $(CARGO) test -q --workspace --test nemesis

test-nemesis: $(SERVER) ## test message delivery while nodes fail; SEED (default 1), SECONDS (default 60), STORE=postgres
	@ALTHING_TEST_STORE=$(STORE) $(call nemesis,$(SEED),$(SECONDS))

# Optimized, because a debug replica may not keep up with released ones.
test-nemesis-scenes: $(OPTIMIZED_SERVER) ## run that fault test with broken relays, with slow nodes, and during a rolling upgrade
	@$(WITH_OPTIMIZED) tests/releases/with last -- tests/steps \
		$(foreach scene,relays slow upgrade,$(scene)='ALTHING_NEMESIS_SCENE=$(scene) $(call nemesis,$(SEED),$(SECONDS))')

test-nemesis-federation: $(SERVER) ## run that fault test between two clusters that federate
	@ALTHING_NEMESIS_SEED=$(SEED) ALTHING_NEMESIS_SECONDS=$(SECONDS) $(CARGO) test -q --workspace --test federation -- nemesis:: --nocapture

# Optimized, because seven debug builds are too many for a small machine.
test-journey: $(OPTIMIZED_SERVER) ## test message delivery while a server grows to seven nodes and shrinks to one
	@$(WITH_OPTIMIZED) ALTHING_NEMESIS_SCENE=journey $(CARGO) test -q --workspace --test nemesis

# Each bug, with a scene and the violation that must reveal it in one of four runs: the timing of the faults varies.
NEMESIS_FAULTS := ack-before-commit:fixed:wrong.count drain-deletes:fixed:lost handled-not-committed:fixed:wrong.count \
	account-acks-carried:general:Skipped delay-omitted:general:Undated

# The server with the deliberate bugs.
.PHONY: target/faults/althing
target/faults/althing:
	$(BUILD_SERVER) --features faults
	@mkdir -p $(@D)
	cp $(ALTHING) $@
	$(BUILD_SERVER)

test-counts-proof: target/faults/althing $(VENV)/.installed ## check that the budgets find deliberate bugs
	ALTHING_BIN=$(CURDIR)/target/faults/althing $(PYTEST) -q -rP tests/benches/counts/test_proof.py

test-nemesis-proof: target/faults/althing ## check that the fault test finds deliberate bugs
	@for bug in $(NEMESIS_FAULTS); do \
		set -- $$(echo $$bug | tr : ' '); fault=$$1; scene=$$2; breach=$$3; log=target/faults/$$fault.log; echo "== $$fault"; \
		for seed in $$(seq $(SEED) $$(($(SEED) + 3))) none; do \
			if [ $$seed = none ]; then echo "NOT found by $$breach: $$fault"; exit 1; fi; \
			ALTHING_NEMESIS_SCENE=$$scene ALTHING_FAULT=$$fault ALTHING_BIN=$(CURDIR)/target/faults/althing ALTHING_NEMESIS_SEED=$$seed \
				ALTHING_NEMESIS_SECONDS=$(SECONDS) $(CARGO) test -q --workspace --test nemesis > $$log 2>&1 || true; \
			grep '^nemesis ' $$log; \
			if grep -E '^(breaches in all|series of breaches)' $$log | grep -w "$$breach"; then break; fi; \
		done; \
	done

test-session-model: ## drive the session's state machines through random orders of events; SEED (default 1), RUNS (default 100,000)
	@ALTHING_MODEL_SEED=$$(($(SEED) * 1000000)) ALTHING_MODEL_RUNS=$(or $(RUNS),100000) $(CARGO) test -q --workspace --lib -- session::tests::promises

test-simulation-seeds: ## replay the simulation's seeds that have found bugs
	$(CARGO) test --workspace --test simulation -- --skip=::slow_

SIMULATE = $(CARGO) test --profile simulation -p althing-simulation --test simulation -- --nocapture

test-simulation: ## run clusters with faults in simulated time; SEED (default 1), RUNS (default 100), SCENE
	@ALTHING_SIMULATION_SEED=$(SEED) ALTHING_SIMULATION_RUNS=$(RUNS) ALTHING_SIMULATION_SCENE=$(SCENE) $(SIMULATE) slow_seeds

test-simulation-proof: ## check that the simulation finds deliberate bugs
	@$(SIMULATE) ::slow_ --skip slow_seeds

# Sanitizers need a nightly compiler, and the parsers have no unsafe code for them to check.
test-fuzz: ## fuzz each parser for SECONDS (default 60); ONLY names targets
	@command -v cargo-fuzz >/dev/null || $(CARGO) install --locked --debug cargo-fuzz
	@cd proto && targets="$(or $(ONLY),$$($(CARGO) fuzz list))" && for target in $$targets; do \
		echo "== $$target for $(SECONDS) s"; \
		mkdir -p fuzz/corpus/$$target; \
		$(CARGO) fuzz run --sanitizer none $$target fuzz/corpus/$$target fuzz/seeds/$$target -- \
			-max_total_time=$(SECONDS) -max_len=65536 -timeout=30 -print_final_stats=1 || exit 1; \
	done
