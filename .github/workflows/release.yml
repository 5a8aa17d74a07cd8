# Builds the files of a release for a tag, on x86-64 and on Arm. Signs them, and attaches them to a draft release.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

env:
  IMAGE: ${{ vars.IMAGE }}

jobs:
  # The training runs the binary, so each architecture needs its own machine.
  build:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 360
    # The oldest Debian release that the package supports. buildah and the training need the privileges.
    container:
      image: rust:1-bookworm
      options: --privileged --init --cgroupns=host --shm-size=2g --volume=/tmp
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - name: Check that the tag matches the version
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - uses: ./.github/actions/debian
      - uses: ./.github/actions/rust
      - run: tests/make/require buildah
      - run: rustup component add llvm-tools
      - run: make pgo LINKING='dynamic static'
      - run: make release-files BINARY=target/pgo/althing-dynamic STATIC_BINARY=target/pgo/althing-static OUTPUT=target/files
        env:
          MAINTAINER: ${{ vars.MAINTAINER }}
          STORAGE_DRIVER: vfs
      - uses: actions/upload-artifact@v7
        with:
          name: files-${{ matrix.runner }}
          path: target/files
          if-no-files-found: error
      - uses: actions/upload-artifact@v7
        if: failure()
        with:
          name: logs-${{ matrix.runner }}-${{ github.run_attempt }}
          path: target/pgo/training-*/*.log

  # Only this job has the key and may write. It compiles nothing.
  draft:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: azure/setup-helm@v5
      - run: sudo apt-get update -qq && sudo apt-get install -y -qq apt-utils
      - uses: actions/download-artifact@v8
        with:
          pattern: files-*
          merge-multiple: true
          path: target/files
      - name: Import the signing key
        env:
          PRIVATE_KEY: ${{ secrets.SIGNING_PRIVATE_KEY }}
        run: printenv PRIVATE_KEY | gpg --batch --import
      - run: make release PARTS=chart INCLUDE=target/files OUTPUT=target/signed
        env:
          SIGNING_KEY: ${{ vars.SIGNING_KEY }}
      - name: Create the draft
        env:
          GH_TOKEN: ${{ github.token }}
        working-directory: target/signed
        run: |
          tar --remove-files -czf apt.tar.gz apt
          gh release create "$GITHUB_REF_NAME" --draft --title "Althing ${GITHUB_REF_NAME#v}" --notes "See CHANGELOG.md." ./*
