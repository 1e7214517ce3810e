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
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cache/writ-target
            ~/.cache/writ-test-tools
          key: test-${{ hashFiles('Cargo.lock') }}-${{ github.sha }}
          restore-keys: test-${{ hashFiles('Cargo.lock') }}-
      - uses: mamba-org/setup-micromamba@v2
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
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@v2
      - name: Build the artifacts
        run: cargo xtask dist
      - name: Check that the tag names this version
        run: test "writ ${GITHUB_REF_NAME#v}" = "$(target/dist/writ --version)"
      - name: Test the artifacts
        run: tests/run --writ target/dist/writ -n0 tests/release
      - name: Add the Helm chart
        run: |
          tar -C deploy/helm -czf "target/artifacts/writ-chart-${GITHUB_REF_NAME#v}.tgz" writ
          cd target/artifacts
          sha256sum writ-chart-*.tgz >>SHA256SUMS
      - uses: actions/download-artifact@v5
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
      - uses: actions/attest-build-provenance@v3
        with:
          subject-checksums: target/artifacts/SHA256SUMS
      - name: Publish the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          deploy/install-deps gh
          gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file CHANGELOG.md target/artifacts/*
