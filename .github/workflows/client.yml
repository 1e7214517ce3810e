# Builds the client natively on each system. ci.yml calls this for a release. A manual run publishes no release.
name: Client

on:
  workflow_call:
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  build:
    strategy:
      fail-fast: false
      matrix:
        include:
          - { target: x86_64-apple-darwin, runner: macos-15-intel }
          - { target: aarch64-apple-darwin, runner: macos-15 }
          - { target: x86_64-pc-windows-msvc, runner: windows-2025, suffix: .exe }
          - { target: aarch64-pc-windows-msvc, runner: windows-11-arm, suffix: .exe }
          - { target: x86_64-unknown-linux-gnu, runner: ubuntu-24.04, container: "rust:1.100-bookworm" }
          - { target: aarch64-unknown-linux-gnu, runner: ubuntu-24.04-arm, container: "rust:1.100-bookworm" }
    name: ${{ matrix.target }}
    runs-on: ${{ matrix.runner }}
    container: ${{ matrix.container }}
    timeout-minutes: 90
    env:
      TRIPLE: ${{ matrix.target }}
      PROGRAM: writ${{ matrix.suffix }}
      MACOSX_DEPLOYMENT_TARGET: "12.0"
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      # The SQL parser's bindings need libclang. On macOS, Xcode has it.
      - name: Prepare Linux
        if: runner.os == 'Linux'
        run: apt-get update && apt-get install -y --no-install-recommends clang libclang-dev
      # aws-lc-sys needs clang-cl on arm64, and NASM or its own prebuilt objects on x86-64.
      # With a static C runtime, users need no Visual C++ Redistributable.
      - name: Prepare Windows
        if: runner.os == 'Windows'
        run: |
          llvm='C:\Program Files\LLVM\bin'
          ls "$llvm/libclang.dll" "$llvm/clang-cl.exe"
          echo "$llvm" >>"$GITHUB_PATH"
          printf '%s\n' "LIBCLANG_PATH=$llvm" AWS_LC_SYS_PREBUILT_NASM=1 RUSTFLAGS=-Ctarget-feature=+crt-static >>"$GITHUB_ENV"
      - name: Install the Rust version of rust-toolchain.toml
        run: |
          rustup set default-host "$TRIPLE"
          rustup toolchain install --no-self-update
      - name: Build the archive
        run: |
          cargo build --locked --profile dist --package writ --no-default-features --target "$TRIPLE"
          deploy/client/archive "target/$TRIPLE/dist/$PROGRAM" "$TRIPLE" target/artifacts
      - name: Test the archive
        run: |
          tar -xzf target/artifacts/*.tar.gz -C target
          deploy/client/smoke-test target/writ-client-*/"$PROGRAM"
      - uses: actions/upload-artifact@cf430e030ddbb5b0abf93d22962f4752f3646cd9 # v7.0.2
        with:
          name: client-${{ matrix.target }}
          path: target/artifacts/*.tar.gz
          if-no-files-found: error
