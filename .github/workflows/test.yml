# Runs the linters and tests for each change, and before a release. The end-to-end scenarios need a whole machine: see `.ci/run`.
name: test

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    container:
      image: rust:1.100-bookworm
      # The drivers' tests use containerd, cgroups, loop devices and BPF. An overlay can't be mounted on the container's own.
      options: --privileged --init --cgroupns=host
      volumes: ["/dev:/dev", "/lib/modules:/lib/modules:ro", "/tmp"]
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$PWD"
      # This also installs the packages that the tests need.
      - run: cargo xtask check
      - run: cargo install --locked cargo-nextest@0.9.143
      - run: cargo nextest run --locked --workspace --features mill/faults --no-fail-fast
