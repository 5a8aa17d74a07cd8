# Other platforms, tested from x86-64 Linux

# A build directory of its own, so that these targets neither lock nor replace the usual build.
CROSS := $(CURDIR)/target/cross
MACOS := aarch64-apple-darwin
ARM := aarch64-unknown-linux-gnu

$(VENV)/zig/.installed: tests/deploy/platforms/requirements.txt
	$(PYTHON) -m venv $(VENV)/zig
	$(VENV)/zig/bin/python -m pip install --quiet --disable-pip-version-check -r $<
	@touch $@

# Nothing is linked or run, so the C libraries need no optimization.
test-macos: $(VENV)/zig/.installed ## check that the server and its tests compile for macOS on Apple silicon (rustup)
	rustup target add $(MACOS)
	PATH="$(CURDIR)/$(VENV)/zig/bin:$$PATH" CFLAGS=-O0 \
		cargo-zigbuild clippy --locked --workspace --bins --tests --target $(MACOS) --target-dir $(CROSS) -- -D warnings

test-arm: $(VENV)/.installed ## build for aarch64 Linux, then log in and chat under qemu-user (rustup)
	@tests/make/require gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user
	rustup target add $(ARM)
	CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc \
		$(CARGO) build --locked -p althing-server --bin althing --target $(ARM) --target-dir $(CROSS)
	ALTHING_ARM_BIN=$(CROSS)/$(ARM)/debug/althing $(PYTEST) -q tests/deploy/platforms
