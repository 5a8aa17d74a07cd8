# Packages

deb: ## build a Debian package in target/dist; BINARY=FILE packs an existing program
	deploy/package/build deb

dist: ## build a tarball with a static program in target/dist; BINARY=FILE as above
	deploy/package/build tar

image: ## build the container image althing:dev
	deploy/image/build

pgo: $(VENV)/.installed ## train and build the profile-guided binary of a release in target/pgo (root, hours); LINKING='dynamic static'
	deploy/pgo $(LINKING)

release: ## build and sign all files of a release in target/dist; SIGNING_KEY=FINGERPRINT
	deploy/release

release-files: ## build only this architecture's packages and image, unsigned, for make release INCLUDE=FOLDER
	deploy/release --unsigned

release-fixtures: $(VENV)/.installed ## write the missing data of the releases in tests/releases/fixtures, with their binaries
	$(WITH_HARNESS) tests/releases/make_fixtures.py

# What is linked into the binary on Linux. The text above the table is written by hand.
# libyaml-safer has its license in a file, and not in its manifest.
third-party: ## regenerate the list of libraries in deploy/THIRD-PARTY.md
	@sed '/^|---/q' deploy/THIRD-PARTY.md > deploy/THIRD-PARTY.md.new
	@$(CARGO) tree --locked -p althing-server -e normal --target x86_64-unknown-linux-gnu \
		--prefix none --format '| {p} | {l} | {r} |' | sed 's/ (proc-macro)//; s/ (\*)//; /^| libyaml-safer /s/|  |/| MIT |/' | grep -v '^| althing-' | LC_ALL=C sort -u \
		>> deploy/THIRD-PARTY.md.new
	@mv deploy/THIRD-PARTY.md.new deploy/THIRD-PARTY.md
