# The three levels of tests, and parts of them
#
# `make test` runs each unit and integration test that is not assigned to the gate or to `make test-all`. Rust tests are assigned
# here, and Python tests by their marks. tests/lint/test_levels.py checks that no test is left out.

# Rust test programs of the gate. They have `test = false` in their manifests, so `make test` does not even compile them.
GATE_PROGRAMS := --test interface --test postgres --test upgrade

# Other Rust tests of the gate, by a part of their names. These repeat a test on another kind of server or store:
GATE_NAMES := wire::three wire::postgres ::replicated::
# Many random cases:
GATE_NAMES += properties:: balance::decision:: session::tests:: embedded::engine_tests:: embedded::replica_tests:: lsm::tests:: writes_during_a_read
# Clusters, beyond their main paths:
GATE_NAMES += raft::tests:: cluster_init:: cluster_kept:: cluster_log:: cluster_metrics:: cluster_overload:: cluster_rebind:: \
	cluster_version:: lagging_device:: late_resumption:: one_order:: a_backup_of_a_cluster nodes_change_to_another_ca
# Heavy load:
GATE_NAMES += catch_up:: crowd:: hostile:: shares:: a_large_file_takes downloads_that_nobody_reads idle_strangers_cost
# These wait for a timeout of a few seconds to expire, or measure one, so a busy machine can fail them:
GATE_NAMES += remote_rooms:: silence:: sleep:: tasks::tests::lease:: a_node_stops_quickly web::a_connection_serves web::http2_ \
	senders_learn_why a_lost_server remote_occupants_are_limited any_answer_to_a_ping a_silent_target wrong_handshakes_are \
	stalled_and_broken_requests only_an_unknown_node answers_to_one_who_does_not_read

# Rust tests that only `make test-all` runs, by a part of their names. Those named `slow_` have targets of their own.
SLOW_NAMES := ::replicated_elsewhere:: a_node_that_gets_no_more_files a_chat_for_a_session_that_never_starts \
	accepted_xml_comes_back_unchanged sessions_do_not_query_the_store_one_by_one thousands_of_messages \
	nodes_of_the_first_release_are_refused a_redirected_chat_keeps_its_timestamp_behind an_endless_value_needs_bounded_memory \
	check_chat_waits_for_a_new_cluster a_sleeper_gets_the_state_of_a_room

# The targets of `make test-all`, by job. After a colon is what the target needs from the machine; see tests/make/require.
# A job must fit a hosted runner: six hours on four cores, and 14 GB of disk. So targets that need the same build share a job.
JOB_full := test-full test-counts:iproute2 test-life-cycle test-session-model test-simulation-seeds
JOB_stores := test-postgres:postgresql test-partitions:postgresql test-groups:postgresql test-backup:postgresql,micromamba \
	test-postgres-18:micromamba test-clocks:postgresql,libfaketime test-patroni:postgresql,namespaces,micromamba
JOB_faults := test-cluster test-federation test-health test-nemesis test-nemesis-federation test-nemesis-proof \
	test-counts-proof:iproute2 test-monitoring:prometheus,postgresql,docker-compose,shellcheck
JOB_optimized := test-stalls test-nemesis-scenes test-journey
JOB_simulation := test-simulation test-simulation-proof test-fuzz
JOB_clients := test-clients:apt test-comparison:apt,namespaces test-comparison-migrated:apt,namespaces test-web:npm \
	test-web-library:apt test-desktop:apt,namespaces
JOB_services := test-api:apt,namespaces test-acme:pebble test-check:apt,namespaces test-calls:apt,namespaces \
	test-http:nginx-light,tinyproxy-bin,npm test-proxy:apt,namespaces,micromamba test-directory:apt,postgresql \
	test-moving:apt,namespaces,postgresql
JOB_packages := test-ops:prometheus,docker-compose,shellcheck test-package:apt,namespaces,cgroup2 test-release:apt,namespaces
JOB_image := test-image:apt,dockerd test-kubernetes:kubernetes
JOB_platforms := test-macos:rustup test-arm:rustup,gcc-aarch64-linux-gnu,libc6-dev-arm64-cross,qemu-user

# The nightly workflow starts a runner for each of these.
JOBS := full stores faults optimized simulation clients services packages image platforms
ALL_TESTS := $(foreach job,$(JOBS),$(JOB_$(job)))
CHOSEN_TESTS = $(if $(JOB),$(or $(JOB_$(JOB)),$(error JOB must be one of: $(JOBS))),$(ALL_TESTS))

# Targets that only select some tests of `test-full`.
PARTS_OF_FULL := test test-gate test-gate-python test-gate-rust test-wire

# nextest runs the tests of all programs side by side (.config/nextest.toml). NEXTEST= runs the same tests without it.
NEXTEST ?= $(shell command -v cargo-nextest)

# Runs the Rust test programs $(1), without the tests $(2). If given, only the tests $(3) run.
rust = $(CARGO) $(if $(NEXTEST),nextest run --workspace $(1) --,test --workspace --no-fail-fast $(1) -- --test-threads 4) \
	$(foreach name,::slow_ $(2),--skip $(name)) $(3)

# Runs the Python tests of the level $(1), or all. Those of the gate mostly wait for timers, so more of them run at once.
python = $(PYTEST) tests/integration/python tests/lint -q -rfEs -n $(if $(filter gate,$(1)),5,3) \
	$(addprefix --level=,$(1)) --durations 10 --junit-xml target/test-logs/$@.xml

# Only doctests have `.rs` in their names; `--doc` would also search the large crates that have `doctest = false`.
DOCTESTS = $(CARGO) test -q --workspace -- .rs

# On fewer than four cores, running both suites concurrently saves no time.
BESIDE = $(if $(filter 1 2 3,$(shell nproc)),,--beside)
WITH_RELEASES := tests/releases/with last older first 0.7.0 0.8.0 0.9.0 --

.PHONY: target/released
target/released:
	$(WITH_RELEASES) true

# ALTHING_TEST_SIZE=full adds the tests of the other levels that are in the same programs.
unless_full = $(if $(filter full,$(ALTHING_TEST_SIZE)),,$(1))

# Missing tools are reported before the long build.
test: $(if $(ONLY),,check-system $(VENV)/.installed) build ## test the main path of every feature; ONLY selects Rust tests of any level by name
ifdef ONLY
	@CARGO='$(CARGO)' tests/steps rust='tests/make/only "$(GATE_PROGRAMS) --test simulation" $(ONLY)'
else
	@tests/steps --beside compile='$(CARGO) test --workspace --tests --no-run' \
		$(BESIDE) python='$(call python,$(call unless_full,quick))' \
		rust='$(call rust,--tests,$(call unless_full,$(GATE_NAMES) $(SLOW_NAMES)))'
endif

GATE_PYTHON = gate-python='$(call python,gate)'
GATE_RUST = --beside doctests='$(DOCTESTS)' \
	gate-rust='$(call rust,--tests,$(SLOW_NAMES),$(GATE_NAMES))' \
	gate-programs='$(call rust,$(GATE_PROGRAMS),$(SLOW_NAMES))'

test-gate: build $(VENV)/.installed ## run the unit and integration tests that the gate (.ci/run) adds
	@$(WITH_RELEASES) tests/steps $(BESIDE) $(GATE_PYTHON) $(GATE_RUST)

# .ci/run runs this half while the other one is being compiled.
test-gate-python: $(SERVER) $(VENV)/.installed
	@$(WITH_RELEASES) tests/steps $(GATE_PYTHON)

test-gate-rust: build
	@$(WITH_RELEASES) tests/steps $(GATE_RUST)

test-all: ## run every test that this machine can, with a fresh SEED, and name the others (several hours); JOB selects a part
	@ALTHING_TEST_SIZE=full tests/make/all $(if $(filter file,$(origin SEED)),$$(date +%s),$(SEED)) $(CHOSEN_TESTS)

test-full: build $(VENV)/.installed ## run the unit and integration tests of all levels, at full size
ifdef ONLY
	ALTHING_TEST_SIZE=full $(MAKE) test
else
	@ALTHING_TEST_SIZE=full $(WITH_RELEASES) tests/steps --beside doctests='$(DOCTESTS)' \
		$(BESIDE) python='$(call python)' rust='$(call rust,--tests)' programs='$(call rust,$(GATE_PROGRAMS))'
endif

test-counts: $(SERVER) $(VENV)/.installed ## check the allocations, wake-ups, flushes, store requests and tasks of common actions against their budgets
	$(PYTEST) -q -rfEs tests/benches/counts/test_budgets.py

test-wire: $(SERVER) ## run the wire scripts only; ONLY selects scripts
	$(CARGO) test --workspace --test wire -- $(ONLY)

test-postgres: $(SERVER) $(VENV)/.installed ## run the wire scripts, the tests of servers and a short fault test on PostgreSQL
	@ALTHING_TEST_STORE=postgres ALTHING_TEST_LIFE_CYCLE=all tests/steps \
		wire='$(CARGO) test --workspace --test wire' \
		servers='$(CARGO) test --workspace --no-fail-fast --test server --test federation -- --skip=::slow_' \
		python='$(PYTEST) -q -n 3 $(shell grep -l "store_config()" tests/integration/python/test_*.py)' \
		nemesis='ALTHING_NEMESIS_SCENE=fixed $(call nemesis,$(SEED),60)'

test-postgres-18: export ALTHING_TEST_POSTGRES = $(CURDIR)/target/postgresql-18/bin
test-postgres-18: $(SERVER) $(VENV)/.installed ## run the conformance, failover and operator tests on PostgreSQL 18 (micromamba installs it)
	[ -x $(ALTHING_TEST_POSTGRES)/initdb ] || micromamba create -q -y -p $(CURDIR)/target/postgresql-18 -c conda-forge postgresql=18
	@tests/steps \
		store='$(CARGO) test --workspace --test postgres' \
		python='$(PYTEST) -q -rs -n 3 tests/integration/python/test_postgres.py'

test-partitions: $(SERVER) $(VENV)/.installed ## run the conformance, backup and full-disk tests on a partitioned PostgreSQL table
	@ALTHING_TEST_STORE=postgres ALTHING_TEST_PARTITIONS=1 tests/steps \
		store='$(CARGO) test --workspace --test postgres' \
		python='$(PYTEST) -q -rs -n 3 tests/integration/python/test_postgres.py tests/integration/python/test_backups.py' \
		full-disk='$(PYTEST) -q -rs tests/faults/health -k a_full_database'

test-life-cycle: $(SERVER) $(VENV)/.installed ## check all rows of the tables in docs/operators/access.md on three nodes; STORE=postgres
	ALTHING_TEST_STORE=$(STORE) ALTHING_TEST_LIFE_CYCLE=all $(PYTEST) -q tests/integration/python/test_life_cycle.py

test-groups: $(SERVER) $(VENV)/.installed ## test a shared roster group of 5,000 members on both stores
	ALTHING_GROUP_MEMBERS=5000 $(PYTEST) tests/integration/python/test_groups.py -q -rP -k size
