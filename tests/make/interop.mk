# Tests with third-party software

test-clients: $(SERVER) $(VENV)/.installed ## test with real clients, a gateway, Prosody and ejabberd (root; installs them); ONLY selects checks
	tests/interop/clients/run $(ONLY)

test-comparison: $(SERVER) $(VENV)/.installed ## compare what clients receive from Althing, Prosody and ejabberd (root; installs them); ONLY selects scripts
	$(WITH_HARNESS) tests/interop/comparison/run.py $(ONLY) $(OPTIONS)

test-comparison-migrated: $(SERVER) $(VENV)/.installed ## compare Prosody and ejabberd each with the Althing that init --from makes of it (root); PEER, ONLY
	$(WITH_HARNESS) tests/interop/comparison/migrated.py $(if $(PEER),--peer $(PEER)) $(ONLY) $(OPTIONS)

test-web: server/web/node_modules/.package-lock.json ## check the browser library and web chat with ESLint, tsc, unit tests and Vite (Node 26)
	cd server/web && npm run --silent lint && npm test --silent

test-web-library: $(SERVER) $(VENV)/.installed ## test the browser library in Chromium, with a failing node (root; installs it)
	tests/interop/clients/run library

test-desktop: $(SERVER) $(VENV)/.installed ## test with Gajim and Dino under Xvfb (root; installs them below target/)
	$(WITH_HARNESS) tests/interop/desktop/run.py

test-api: $(SERVER) $(VENV)/.installed $(VENV)/api/.installed ## test the HTTP API with schemathesis, generated clients, scim2-tester and ejabberd (root)
	$(VENV)/api/bin/python -m pytest tests/interop/api -q
	PYTHONPATH=tests/support:tests/benches $(VENV)/bin/python tests/interop/api/ejabberd.py

test-acme: $(SERVER) $(VENV)/.installed ## test certificates by ACME against pebble (installs it)
	@tests/make/require pebble
	$(PYTEST) tests/interop/acme -q -n 3 --dist load

test-check: $(SERVER) $(VENV)/.installed ## test althing check against dnsmasq, nginx and coturn (root; installs them)
	@tests/make/require dnsmasq-base nginx-light coturn
	$(PYTEST) tests/interop/check -q

test-calls: $(SERVER) $(VENV)/.installed ## make calls between Chromium and Firefox through coturn (root; installs them)
	$(PYTEST) tests/interop/calls -q

test-http: $(SERVER) $(VENV)/.installed ## test webhooks and filters with nginx, Express and Tinyproxy (root; installs them)
	@tests/make/require nginx-light tinyproxy-bin npm
	cd tests/interop/receivers && { npm ls >/dev/null 2>&1 || npm ci --silent; }
	$(PYTEST) tests/interop/receivers -q

# One process for each proxy, because the tests mostly wait for timeouts to pass.
test-proxy: $(SERVER) $(VENV)/.installed ## test the manual's nginx, Caddy, Traefik and HAProxy configurations (root, micromamba; installs them)
	$(WITH_HARNESS) tests/interop/proxies/programs.py
	$(PYTEST) tests/interop/proxies -q -n 4 --dist loadgroup

test-directory: $(SERVER) $(VENV)/.installed ## test the synchronization with OpenLDAP and Samba (root; installs them)
	$(PYTEST) tests/interop/directories -q

test-moving: $(SERVER) $(VENV)/.installed ## test the import with real Prosody and ejabberd servers (root; installs them)
	$(WITH_HARNESS) tests/interop/moving/run.py
