# Builds and signs the files of a release for a tag, and attaches them to a draft release.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: write

jobs:
  release:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    # The oldest Debian release that the package supports. buildah and the training need the privileges.
    container:
      image: rust:1-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: azure/setup-helm@v4
      - name: Check that the tag matches the version
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: apt-get update -qq && apt-get install -y -qq apt-utils buildah gh gnupg python3-venv
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add llvm-tools
      - run: make pgo LINKING='dynamic static'
      - name: Import the signing key
        env:
          PRIVATE_KEY: ${{ secrets.SIGNING_PRIVATE_KEY }}
        run: printenv PRIVATE_KEY | gpg --batch --import
      - run: make release BINARY=target/pgo/althing-dynamic STATIC_BINARY=target/pgo/althing-static
        env:
          SIGNING_KEY: ${{ vars.SIGNING_KEY }}
          MAINTAINER: ${{ vars.MAINTAINER }}
          IMAGE: ${{ vars.IMAGE }}
          STORAGE_DRIVER: vfs
      - name: Create the draft
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          cd "target/dist/althing-${GITHUB_REF_NAME#v}"
          tar --remove-files -czf apt.tar.gz apt
          gh release create "$GITHUB_REF_NAME" --draft --title "Althing ${GITHUB_REF_NAME#v}" --notes "See CHANGELOG.md." ./*
