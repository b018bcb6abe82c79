# Builds a release for a tag such as v0.2.0, and publishes it on the repository's releases page.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  # The location of this release's files, for install.sh and for the client. Set the repository variable if they are
  # served from somewhere else.
  MILL_RELEASE_URL: ${{ vars.MILL_DOWNLOAD_URL || format('{0}/{1}/releases/download', github.server_url, github.repository) }}/${{ github.ref_name }}

defaults:
  run:
    shell: bash

jobs:
  test:
    uses: ./.github/workflows/test.yml

  linux:
    strategy:
      matrix:
        include:
          - { target: x86_64-unknown-linux-gnu, runner: ubuntu-24.04 }
          - { target: aarch64-unknown-linux-gnu, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    # The oldest system that Mill supports, so that the binary needs no newer C library.
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: apt-get update && apt-get install --yes cmake protobuf-compiler
      - run: cargo build --locked --release --package mill
      - name: Compare the tag with the version
        run: |
          version=$(target/release/mill --version)
          if [ "${version%+*}" != "mill ${GITHUB_REF_NAME#v}" ]; then
            echo "the tag $GITHUB_REF_NAME doesn't match $version" >&2
            exit 1
          fi
      - name: Send scripts and a package to a stand-in for ssh
        run: |
          rustc --edition 2024 --out-dir target tests/examples/check_client.rs
          target/check_client target/release/mill
      - uses: actions/upload-artifact@v6
        with:
          name: ${{ matrix.target }}
          path: target/release/mill
          if-no-files-found: error

  client:
    strategy:
      matrix:
        include:
          - { target: aarch64-apple-darwin, runner: macos-15, program: mill }
          - { target: x86_64-apple-darwin, runner: macos-15-intel, program: mill }
          - { target: x86_64-pc-windows-msvc, runner: windows-2025, program: mill.exe }
    runs-on: ${{ matrix.runner }}
    env:
      # Users then need no Visual C++ runtime.
      CARGO_TARGET_X86_64_PC_WINDOWS_MSVC_RUSTFLAGS: -C target-feature=+crt-static
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install 1.100 --profile minimal
      - run: cargo +1.100 build --locked --release --package mill
      - name: Read a Compose file
        run: |
          printf 'services: {web: {image: nginx, volumes: ["/srv:/srv"]}}' > compose.yaml
          target/release/mill compose --project-name check convert > converted.kdl
          grep 'mount "/srv"' converted.kdl
      - name: Send scripts and a package to a stand-in for ssh
        run: |
          rustc +1.100 --edition 2024 --out-dir target tests/examples/check_client.rs
          target/check_client target/release/${{ matrix.program }}
      - uses: actions/upload-artifact@v6
        with:
          name: ${{ matrix.target }}
          path: target/release/${{ matrix.program }}
          if-no-files-found: error

  pack:
    needs: [linux, client]
    runs-on: ubuntu-24.04
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v7
        with:
          pattern: "*-*-*"
          path: binaries
      - run: cargo xtask dist --binaries binaries --url "$MILL_RELEASE_URL"
      - uses: actions/upload-artifact@v6
        with:
          name: dist
          path: target/dist
          if-no-files-found: error

  install:
    needs: pack
    strategy:
      matrix:
        include:
          - { architecture: amd64, runner: ubuntu-24.04 }
          - { architecture: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 15
    steps:
      - uses: actions/download-artifact@v7
        with:
          name: dist
      - run: sudo apt-get update && sudo apt-get install --yes ./mill-linux-${{ matrix.architecture }}.deb
      - name: Start a container
        run: |
          sudo mill init > /dev/null
          sudo mill run busybox -- echo started | grep --line-regexp started
      - if: failure()
        run: sudo journalctl --unit mill --unit mill-plane --no-pager

  publish:
    needs: [test, install]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      id-token: write
      attestations: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/download-artifact@v7
        with:
          name: dist
      - run: sha256sum --check SHA256SUMS
      # A private repository has attestations only with GitHub's Enterprise plan.
      - if: ${{ !github.event.repository.private }}
        uses: actions/attest-build-provenance@v3
        with:
          subject-checksums: SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --verify-tag --notes "CHANGELOG.md lists the changes and upgrade steps." ./*
