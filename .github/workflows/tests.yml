# The gate and a start on macOS for each push. Each night also all tests, the latest Rust, and the security advisories.
name: tests

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

defaults:
  run:
    shell: bash

jobs:
  # Builds the earlier releases for the upgrade tests. As a job of its own, it fills the cache even if a test fails.
  prepare:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    # The tests install Debian packages, and need namespaces, control groups and loop devices. Browsers need the shared memory,
    # and Docker needs a /tmp that is not an overlay.
    container: &container
      image: rust:1-bookworm
      options: --privileged --init --cgroupns=host --shm-size=2g --volume=/tmp
    outputs:
      jobs: ${{ steps.list.outputs.jobs }}
    steps:
      - &checkout
        uses: actions/checkout@v6
        with:
          persist-credentials: false
          # An earlier release that is not in the cache is built from its commit.
          fetch-depth: 0
      - uses: ./.github/actions/debian
      - uses: ./.github/actions/rust
      - uses: actions/cache@v5
        with:
          path: target/released
          key: released-${{ hashFiles('tests/releases/list.txt') }}
          restore-keys: released-
      - run: make target/released
      - name: List the jobs of make test-all
        id: list
        run: |
          jobs=$(make -s --eval="list: ; @echo \$(JOBS)" list)
          echo "jobs=[\"${jobs// /\",\"}\"]" >>"$GITHUB_OUTPUT"

  gate:
    needs: prepare
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    container: *container
    steps:
      - *checkout
      - uses: ./.github/actions/debian
      - uses: ./.github/actions/rust
      - uses: ./.github/actions/test-tools
      - run: .ci/run
      - &logs
        uses: actions/upload-artifact@v7
        if: failure()
        with:
          name: logs-${{ github.job }}-${{ strategy.job-index }}-${{ github.run_attempt }}
          path: target/test-logs

  macos:
    runs-on: macos-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: ./.github/actions/rust
      - run: make build
      - name: Start the cluster, load the web chat, and send a message
        timeout-minutes: 10
        run: |
          # With job control, the cluster has its own process group and does not ignore Ctrl-C.
          set -m
          make run >run.log 2>&1 &
          cluster=$!
          trap 'kill -INT -- "-$cluster" || true; wait; cat run.log' EXIT
          until link=$(grep -Eom1 'http://[^ ]+/chat/demo' run.log); do
            kill -0 "$cluster"
            sleep 1
          done
          curl --fail --silent --show-error --output /dev/null "$link"
          target/debug/althing check chat --config .dev/cluster/dev-0/althing.toml
      - if: failure()
        run: find .dev -name log -type f -exec tail -n 100 {} +

  all:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    needs: prepare
    strategy:
      fail-fast: false
      matrix:
        job: ${{ fromJSON(needs.prepare.outputs.jobs) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container: *container
    steps:
      - *checkout
      - uses: ./.github/actions/debian
      - uses: ./.github/actions/rust
      - uses: ./.github/actions/test-tools
      - if: matrix.job == 'image'
        run: tests/make/require docker.io
      - run: make test-all JOB=${{ matrix.job }}
      - *logs

  # Shows what has to change before the pinned toolchain can move.
  stable:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    needs: prepare
    continue-on-error: true
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    container: *container
    steps:
      - *checkout
      - uses: ./.github/actions/debian
      - uses: ./.github/actions/rust
        with:
          toolchain: stable
      - uses: ./.github/actions/test-tools
      - run: .ci/run
      - *logs

  # Not part of the gate: a new advisory must not block unrelated changes.
  advisories:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          command: check
      - run: npm audit --package-lock-only
        if: ${{ !cancelled() }}
        working-directory: server/web
