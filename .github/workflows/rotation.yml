name: Rotation

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  rotate:
    runs-on: ubuntu-24.04
    container:
      image: rust:1.100-bookworm
      # Some suites create network namespaces and containers.
      options: --init --privileged --volume /var/tmp
    timeout-minutes: 360
    env:
      TMPDIR: /var/tmp
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@v2
      - run: cargo xtask rotate --all
      - if: always()
        uses: actions/upload-artifact@v4
        with:
          name: rotation
          path: tests/rotation.tsv
