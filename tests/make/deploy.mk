# Tests of packages and deployment files

test-ops: $(SERVER) $(VENV)/.ops ## check the manifests, alerts, dashboard and compose file in deploy/ and k8s/
	PATH="$(CURDIR)/$(VENV)/bin:$$PATH" $(PYTEST) tests/deploy/ops -q -n 2 --dist loadfile

test-package: $(SERVER) $(VENV)/.installed ## follow docs/operators/install.md with the package on an empty Debian system (root)
	$(WITH_HARNESS) tests/deploy/package/run.py

test-release: $(SERVER) $(VENV)/.installed ## install from the apt repository of a release, in an empty Debian root (root)
	$(WITH_HARNESS) tests/deploy/package/release.py

test-image: $(VENV)/.ops ## test the image as a cluster of three containers, and as an installation (root, Docker)
	tests/deploy/ops/tools image
	tests/make/require curl dnsmasq-base pebble
	tests/interop/clients/run install
	$(WITH_HARNESS) tests/deploy/image/run.py

test-kubernetes: $(VENV)/.ops ## test the Helm chart on kubectl's current cluster; STEPS selects steps
	PATH="$(CURDIR)/$(VENV)/bin:$$PATH" $(WITH_HARNESS) tests/deploy/kubernetes/run.py $(STEPS)
