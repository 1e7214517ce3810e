name: CI

on:
  pull_request:
  push:
    branches: [main]
    tags: ["v*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

# The Linux jobs run in Debian 12, so that the artifacts need no newer C library than it has.
jobs:
  test:
    runs-on: ubuntu-24.04
    container:
      image: rust:1.100-bookworm
      options: --init
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          fetch-depth: 0
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/cache@55cc8345863c7cc4c66a329aec7e433d2d1c52a9 # v6.1.0
        with:
          path: |
            ~/.cache/writ-target
            ~/.cache/writ-test-tools
          key: test-${{ hashFiles('Cargo.lock') }}-${{ github.sha }}
          restore-keys: test-${{ hashFiles('Cargo.lock') }}-
      - uses: mamba-org/setup-micromamba@f457c30a868e4760d3a6fcea5f25dc655b8edf39 # v3.2.1
      - run: .ci/run

  client:
    if: github.ref_type == 'tag'
    uses: ./.github/workflows/client.yml

  release:
    if: github.ref_type == 'tag'
    needs: [test, client]
    runs-on: ubuntu-24.04
    container:
      image: rust:1.100-bookworm
      # The packaging tests start containers of their own.
      options: --init --privileged --volume /var/tmp
    timeout-minutes: 180
    permissions:
      contents: write
      id-token: write
      attestations: write
    env:
      TMPDIR: /var/tmp
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@f457c30a868e4760d3a6fcea5f25dc655b8edf39 # v3.2.1
      - name: Build the artifacts
        run: cargo xtask dist
      - name: Check that the tag names this version
        run: test "writ ${GITHUB_REF_NAME#v}" = "$(target/dist/writ --version)"
      - name: Test the artifacts
        run: WRIT_TEST_ARTIFACTS=target/artifacts tests/run --writ target/dist/writ -n0 tests/release
      - uses: actions/download-artifact@9000827ccba6bdab643e8b6fd33ac0654aef8333 # v8.0.2
        with:
          pattern: client-*
          merge-multiple: true
          path: target/artifacts
      - name: Add the clients and the Homebrew formula
        run: |
          url=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/releases/download/$GITHUB_REF_NAME
          deploy/client/formula "${GITHUB_REF_NAME#v}" target/artifacts "$url" >target/artifacts/writ.rb
          cd target/artifacts
          sha256sum writ-client-* writ.rb >>SHA256SUMS
      - uses: actions/attest-build-provenance@4d101475d8b20a2381f78447822ac1eab6504dd8 # v4.2.2
        with:
          subject-checksums: target/artifacts/SHA256SUMS
      - name: Publish the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          deploy/install-deps gh
          gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file CHANGELOG.md target/artifacts/*
