# Runs the tests that need time: the simulation with new seeds, and the soak test.
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  simulation:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # Each night has its own range of seeds, also without a new commit.
      - run: cargo xtask sim --from "${GITHUB_RUN_ID}00000" --seeds 50000 --clusters 10000 --mirrors 5000

  soak:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    container:
      image: rust:1.100-bookworm
      # The guests need ptrace and tap devices, and their memory is a file in /dev/shm.
      options: --privileged --init --cgroupns=host --shm-size=6g
      volumes: ["/dev/net:/dev/net", "/tmp"]
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$PWD"
      - run: cargo xtask soak 120
      - if: failure()
        uses: actions/upload-artifact@v6
        with:
          name: soak-logs
          path: target/e2e/run-*/soak/*.log
