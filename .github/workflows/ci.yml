# Runs .ci/run, as on a developer's machine. The script installs its tools and runs the checks that a change must pass.
name: CI
on:
  push:
    branches: [main]
  pull_request:
permissions:
  contents: read
concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true
jobs:
  checks:
    runs-on: ubuntu-latest
    # Debian 12, the oldest that is supported. Privileged: the package tests mount roots and start systemd in them.
    container:
      image: rust:1-bookworm
      options: --privileged
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - uses: actions/cache@v4
        with:
          path: |
            /usr/local/cargo/registry
            target
          key: ci-${{ hashFiles('Cargo.lock') }}
          restore-keys: ci-
      - run: git config --global --add safe.directory "$PWD"
      # The container's disk is an overlay, which cannot be the upper layer of the tests' roots.
      - run: TMPDIR=$RUNNER_TEMP ROOTS=$PWD/target/debian-roots .ci/run
      # Needs the database of RustSec, which .ci/run does not fetch.
      - run: cargo deny --locked check advisories
      # Each view of the web page on each screen.
      - uses: actions/upload-artifact@v4
        if: always()
        with:
          name: pictures
          path: target/pictures
          if-no-files-found: ignore
