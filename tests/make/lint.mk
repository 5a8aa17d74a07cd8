# Lints

MYPY := $(VENV)/bin/mypy --config-file tests/pyproject.toml

# `cargo fmt` does not see files that a macro declares.
MODULES = $(shell find server/modules/src -name '*.rs')

# Python that is no test, and all shell scripts.
TOOLS := deploy/book tests/faults/monitoring/live.py tests/deploy/image
SHELL_SCRIPTS = $(shell git grep -lE '^\#!.*(bash|/sh)')

verify: lint-rust lint-tidy ## check format, lints, project rules and dependencies; changes nothing

fix: ## format the code, apply lint suggestions and regenerate the reference pages
	$(CARGO) clippy --workspace --all-targets --fix --allow-dirty --allow-staged
	$(CARGO) fmt --all
	rustfmt $(MODULES)
	$(MAKE) references

# `--all-targets` omits the test programs that have `test = false`.
lint-rust: lint-format lint-dependencies lint-fuzz
	$(CARGO) clippy --workspace --all-targets -- -D warnings
	$(CARGO) clippy --workspace --test '*' -- -D warnings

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

lint-scripts: $(VENV)/.lint ## check Python and shell scripts with ruff, mypy and shellcheck
	$(VENV)/bin/ruff check tests
	$(VENV)/bin/ruff format --check tests
	$(VENV)/bin/ruff check --config tests/pyproject.toml deploy/book deploy/grafana deploy/reference
	$(VENV)/bin/ruff format --check --config tests/pyproject.toml deploy/book deploy/grafana deploy/reference
	$(MYPY) --strict deploy/grafana
	$(MYPY) --strict deploy/reference
	$(MYPY) --disallow-untyped-defs tests/support/harness
	$(MYPY) $(TOOLS)
	$(MYPY) tests/interop/servers
	$(MYPY) --disallow-untyped-defs tests/interop/comparison
	$(MYPY) --disallow-untyped-defs tests/interop/proxies
	$(MYPY) --disallow-untyped-defs tests/interop/calls/network.py
	$(MYPY) --disallow-untyped-defs tests/interop/clients/test_sso.py
	$(MYPY) --disallow-untyped-defs tests/faults/patroni
	$(MYPY) tests/deploy/package
	MYPYPATH=tests/integration/python $(MYPY) tests/interop/moving
	$(MYPY) tests/benches
	MYPYPATH=tests/benches $(MYPY) tests/interop/api/ejabberd.py
	$(MYPY) tests/deploy/kubernetes
	$(MYPY) --disallow-untyped-defs tests/interop/desktop
	$(MYPY) --strict --follow-imports=silent tests/releases
	$(MYPY) --strict tests/lint
	shellcheck $(SHELL_SCRIPTS)

lint-tidy: ## check layers, file sizes and paths in the docs
	$(CARGO) test -q --workspace --test tidy

lint-rows: ## list the required behaviours and the tests of each
	$(CARGO) test -q --workspace --test rows -- --nocapture
