# `make help` lists the commands. They need Rust and a C compiler, and `make test` also Linux and Python 3.10 or later.
#
# Each included file has one subject. Targets are named test-SUBJECT, lint-SUBJECT or bench-SUBJECT, or after what they build.

.DEFAULT_GOAL := help

CARGO ?= cargo
PYTHON ?= python3
VENV := .venv
ALTHING := target/debug/althing

include tests/make/tools.mk
include tests/make/levels.mk
include tests/make/faults.mk
include tests/make/interop.mk
include tests/make/deploy.mk
include tests/make/platforms.mk
include tests/make/lint.mk
include tests/make/bench.mk
include deploy/packages.mk
include deploy/manual.mk

# A target whose name is not a path is a command.
COMMANDS := $(shell sed -n 's/^\([a-z][a-z0-9-]*\):.*/\1/p' $(MAKEFILE_LIST))
.PHONY: $(COMMANDS) $(ALTHING)

# The first line of each included file is its heading.
help: ## list these commands
	@awk -F ':.*## ' 'FNR == 1 { heading = NR == 1 ? "Getting started" : "\n" substr($$0, 3) } \
		/^[a-z0-9-]+:.*## / { if (heading) print heading; heading = ""; printf "  make %-24s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

build: first-build $(ALTHING) ## build target/debug/althing

run: build ## run a development cluster and print a link to chat as alice and bob
	$(ALTHING) dev --nodes 3 --demo --browser --data .dev/cluster

first-build:
	@command -v $(firstword $(CARGO)) >/dev/null || { echo "Rust is needed: https://rustup.rs"; exit 1; }
	@command -v cc >/dev/null || { echo "a C compiler is needed: apt-get install gcc, or on macOS xcode-select --install"; exit 1; }
	@test -x $(ALTHING) || echo "the first build takes about 10 minutes on two cores"

# The integration tests give each node its own loopback address, and inspect it through /proc.
check-system:
	@test "$$(uname)" = Linux || { echo "the integration tests need Linux; here, make test ONLY=NAME runs selected unit tests"; exit 1; }
	@env kill -0 $$$$ || { echo "kill is needed: apt-get install procps"; exit 1; }
	@command -v prlimit >/dev/null || { echo "prlimit is needed: apt-get install util-linux"; exit 1; }

# The tests need these features, so with them the libraries are compiled only once.
BUILD_SERVER = $(CARGO) build -p althing-server --bin althing --features althing-node/testing,tokio/test-util

# Cargo knows what has changed, so it is always asked.
$(ALTHING):
	$(BUILD_SERVER)
