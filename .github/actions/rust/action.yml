name: rust
description: Installs the Rust toolchain for all later steps.

inputs:
  toolchain:
    description: The version. It is pinned here, because the new lints of a Rust release would fail unrelated changes.
    default: 1.100.1

runs:
  using: composite
  steps:
    # The variable overrides rust-toolchain.toml.
    - shell: bash
      env:
        RUSTUP_TOOLCHAIN: ${{ inputs.toolchain }}
      run: |
        rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt --no-self-update
        echo "RUSTUP_TOOLCHAIN=$RUSTUP_TOOLCHAIN" >>"$GITHUB_ENV"
        rustc --version
