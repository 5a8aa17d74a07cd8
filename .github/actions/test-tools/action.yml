name: test-tools
description: Installs the tools that the tests do not install themselves, and fetches the binaries of earlier releases.

runs:
  using: composite
  steps:
    - uses: actions/setup-node@v6
      with:
        node-version: 26
    - uses: mamba-org/setup-micromamba@v3
      with:
        init-shell: none
    - shell: bash
      run: |
        micromamba create -q -y -p /opt/nextest -c conda-forge cargo-nextest=0.9
        ln -s /opt/nextest/bin/cargo-nextest /usr/local/bin/
    - uses: actions/cache/restore@v5
      with:
        path: target/released
        key: released-${{ hashFiles('tests/releases/list.txt') }}
