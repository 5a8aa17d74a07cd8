# Benchmarks

bench: ## run the benchmarks
	$(CARGO) bench -p althing-server -p althing-cluster
	$(CARGO) build --release -p althing-server
	$(CARGO) bench -p althing-tests --bench scaling

# Benchmarks measure the build that packages have. PROFILE=release compiles much faster.
PROFILE ?= dist
BENCH_BIN = ALTHING_BIN=$${ALTHING_BIN:-$(CURDIR)/target/$(PROFILE)/althing}

# The flag $(1) with the variable $(2), if the user has set it. The defaults are in the scripts.
option = $(if $(and $(filter command environment,$(origin $(2))),$($(2))),--$(1) $($(2)))

bench-binary:
	test -n "$$ALTHING_BIN" || $(CARGO) build --profile $(PROFILE) -p althing-server --bin althing

bench-federation: bench-binary $(VENV)/.installed ## compare the CPU time of a federated message with that of Prosody (root)
	$(BENCH_BIN) $(WITH_HARNESS) tests/interop/servers/bench.py

bench-logins: bench-binary $(VENV)/.installed ## compare the round trips and the CPU time of logins by token and by password
	$(BENCH_BIN) $(WITH_HARNESS) tests/benches/logins.py

bench-handshakes: bench-binary $(VENV)/.installed ## compare the CPU time of a TLS handshake with BASELINE=FILE, for the groups that browsers and phones offer
	$(BENCH_BIN) $(WITH_HARNESS) tests/benches/handshakes.py $(call option,baseline,BASELINE) $(OPTIONS)

# Only the debug build counts its allocations.
bench-counts: $(SERVER) $(VENV)/.installed ## count the allocations, system calls, store requests and tasks of common actions; BASELINE
	ALTHING_BIN=$(or $(ALTHING_BIN),$(CURDIR)/$(ALTHING)) PYTHONPATH=tests/support:tests/benches $(VENV)/bin/python tests/benches/counts/run.py \
		$(call option,baseline,BASELINE) $(OPTIONS)

bench-refusals: bench-binary $(VENV)/.installed ## compare the CPU time of a delivered chat, and of refused ones, with BASELINE=FILE
	$(BENCH_BIN) $(WITH_HARNESS) tests/benches/refusals.py $(call option,baseline,BASELINE) $(OPTIONS)

bench-postgres: bench-binary $(VENV)/.installed ## compare the CPU time of a stored message with that of ejabberd, and four nodes with one (root)
	$(BENCH_BIN) $(WITH_HARNESS) tests/benches/postgres.py $(ONLY)

bench-conversations: bench-binary $(VENV)/.installed ## time the first page of 50 and of 5,000 conversations
	$(BENCH_BIN) $(WITH_HARNESS) tests/benches/conversations.py

bench-rooms: bench-binary $(VENV)/.installed ## time a message in rooms of 10 and of 100,000 members (MEMBERS=N)
	$(BENCH_BIN) $(WITH_HARNESS) tests/benches/large_room.py $(MEMBERS)

bench-channels: bench-binary $(VENV)/.installed ## measure a post that a fifth of 500 and 5,000 members read, beside ejabberd (root); MEMBERS
	$(BENCH_BIN) $(WITH_HARNESS) tests/benches/channels.py $(call option,members,MEMBERS) $(OPTIONS)

bench-subscribers: bench-binary $(VENV)/.installed ## compare the CPU time of a message to 10, 200 and 1,000 subscribers with ejabberd's, and of other rooms with BASELINE=FILE (root); SUBSCRIBERS, SECONDS
	$(BENCH_BIN) $(WITH_HARNESS) tests/benches/subscribers.py \
		$(call option,baseline,BASELINE) $(call option,subscribers,SUBSCRIBERS) $(call option,seconds,SECONDS) $(OPTIONS)

bench-search: bench-binary $(VENV)/.installed ## measure a search in 200,000 messages, and chat beside ten searchers; BASELINE, MESSAGES, SECONDS
	$(BENCH_BIN) $(WITH_HARNESS) tests/benches/search.py \
		$(call option,baseline,BASELINE) $(call option,messages,MESSAGES) $(call option,seconds,SECONDS) $(OPTIONS)

bench-api: bench-binary $(VENV)/.installed ## compare the CPU time of requests to the HTTP API with that of ejabberd (root)
	$(BENCH_BIN) $(WITH_HARNESS) tests/benches/api.py $(OPTIONS)

bench-peers: bench-binary $(VENV)/.installed ## compare CPU time, latency and memory with Prosody, ejabberd and BASELINE=FILE (root); ONLY, SERVERS, SECONDS
	$(BENCH_BIN) $(WITH_HARNESS) tests/benches/peers.py \
		$(call option,baseline,BASELINE) $(call option,only,ONLY) $(call option,servers,SERVERS) $(call option,seconds,SECONDS) $(OPTIONS)

bench-day: bench-binary $(VENV)/.installed ## compare Althing with ejabberd in the busiest hour of 10,000 phones (root); SERVERS, SECONDS, USERS, RUNS, CACHE
	$(BENCH_BIN) PYTHONPATH=tests/support:tests/benches $(VENV)/bin/python tests/benches/day/run.py $(call option,runs,RUNS) \
		$(call option,servers,SERVERS) $(call option,seconds,SECONDS) $(call option,users,USERS) $(call option,cache,CACHE) $(OPTIONS)

bench-backups: bench-binary $(VENV)/.installed ## measure what continuous backups cost during the day of phones (root); USERS, SECONDS, RUNS, CACHE
	$(BENCH_BIN) PYTHONPATH=tests/support:tests/benches $(VENV)/bin/python tests/benches/day/continuous.py $(call option,runs,RUNS) \
		$(call option,seconds,SECONDS) $(call option,users,USERS) $(call option,cache,CACHE) $(OPTIONS)

bench-pods: bench-binary $(VENV)/.installed ## measure the work per pod while a loaded cluster grows from 3 to 6 and 9 pods (root); PODS, STORES, PHONES, SECONDS, USERS, RUNS, CACHE, BASELINE
	$(BENCH_BIN) PYTHONPATH=tests/support:tests/benches $(VENV)/bin/python tests/benches/day/pods.py \
		$(call option,pods,PODS) $(call option,stores,STORES) $(call option,phones,PHONES) $(call option,runs,RUNS) \
		$(call option,seconds,SECONDS) $(call option,users,USERS) $(call option,cache,CACHE) $(call option,baseline,BASELINE) $(OPTIONS)

bench-capacity: bench-binary $(VENV)/.installed ## find the most messages per second that clusters serve under a CPU quota (root); CLUSTERS, BALANCERS, QUOTAS, PHONES, RUNS, CACHE, BASELINE
	$(BENCH_BIN) PYTHONPATH=tests/support:tests/benches $(VENV)/bin/python tests/benches/day/capacity.py \
		$(call option,clusters,CLUSTERS) $(call option,balancers,BALANCERS) $(call option,quotas,QUOTAS) $(call option,phones,PHONES) \
		$(call option,runs,RUNS) $(call option,cache,CACHE) $(call option,baseline,BASELINE) $(OPTIONS)

bench-plugins: bench-binary $(VENV)/.installed ## compare the CPU time of a plug-in's start and of its hooks with BASELINE=FILE
	$(BENCH_BIN) $(WITH_HARNESS) tests/benches/plugins.py $(call option,baseline,BASELINE) $(OPTIONS)

bench-events: bench-binary $(VENV)/.installed ## compare the CPU time of a message without events, and with a webhook, filters or a plug-in (root); SECONDS, BASELINE
	$(BENCH_BIN) $(WITH_HARNESS) tests/benches/events.py \
		$(call option,baseline,BASELINE) $(call option,seconds,SECONDS) $(OPTIONS)

bench-floods: bench-binary $(VENV)/.installed ## measure the latency of quiet users beside accounts that flood (root); ONLY, NODES, SECONDS, BASELINE
	$(BENCH_BIN) $(WITH_HARNESS) tests/benches/floods.py \
		$(call option,baseline,BASELINE) $(call option,only,ONLY) $(call option,nodes,NODES) $(call option,seconds,SECONDS) $(OPTIONS)

bench-sleepers: bench-binary $(VENV)/.installed ## measure sessions without a connection, and chat beside them (root); SESSIONS, NODES, SECONDS
	$(BENCH_BIN) $(WITH_HARNESS) tests/benches/sleepers.py \
		$(call option,sessions,SESSIONS) $(call option,nodes,NODES) $(call option,seconds,SECONDS) $(OPTIONS)

bench-storm: bench-binary $(VENV)/.installed ## measure chats while the 13,000 phones of a killed node reconnect (root); SESSIONS, KILL, BASELINE, CACHE
	$(BENCH_BIN) PYTHONPATH=tests/support:tests/benches $(VENV)/bin/python tests/benches/storm/run.py $(call option,baseline,BASELINE) \
		$(call option,sessions,SESSIONS) $(call option,kill,KILL) $(call option,cache,CACHE) $(OPTIONS)

bench-age: bench-binary $(VENV)/.installed ## measure throughput, written bytes and latency while the store grows (root); MESSAGES, NODES, BASELINE
	$(BENCH_BIN) $(WITH_HARNESS) tests/benches/age.py \
		$(call option,baseline,BASELINE) $(call option,messages,MESSAGES) $(call option,nodes,NODES) $(OPTIONS)

bench-year: bench-binary $(VENV)/.installed ## measure a store with 20 million messages, and the repair of its replicas (root); STEPS, MESSAGES, STORE
	$(BENCH_BIN) PYTHONPATH=tests/support:tests/benches $(VENV)/bin/python tests/benches/year/run.py \
		$(call option,steps,STEPS) $(call option,messages,MESSAGES) $(call option,store,STORE) $(OPTIONS)

bench-soak: bench-binary $(VENV)/.installed ## check that memory, descriptors and latency do not grow under a steady load (root); MINUTES, NODES, RATE
	$(BENCH_BIN) $(WITH_HARNESS) tests/benches/soak.py \
		$(call option,minutes,MINUTES) $(call option,nodes,NODES) $(call option,rate,RATE) $(OPTIONS)

bench-import: bench-binary $(VENV)/.installed ## measure the import of 100,000 and 1,000,000 archived messages from PostgreSQL; MESSAGES
	$(BENCH_BIN) $(WITH_HARNESS) tests/interop/moving/bench.py $(MESSAGES) $(OPTIONS)

bench-dump: bench-binary $(VENV)/.installed ## check that reading a MySQL dump of 2 GiB needs bounded memory; MIB
	$(BENCH_BIN) $(WITH_HARNESS) tests/interop/moving/large_dump.py $(or $(MIB),2048)

bench-accounts: bench-binary $(VENV)/.installed ## measure the import and export of 1,000 and 10,000 accounts; USERS
	$(BENCH_BIN) $(WITH_HARNESS) tests/interop/moving/scale.py $(or $(USERS),1000 10000) $(OPTIONS)

bench-erasure: bench-binary $(VENV)/.installed ## measure the erasure of a user among 100,000 messages; MESSAGES
	$(BENCH_BIN) $(WITH_HARNESS) tests/interop/moving/erasure_scale.py $(or $(MESSAGES),100000) $(OPTIONS)
