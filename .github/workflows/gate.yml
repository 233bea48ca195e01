# Runs the gate, and refuses skips. kind.yml runs the smoke test.
name: gate

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # Tests need loop devices, and files outside the overlay.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init --cgroupns=host
      volumes: ["/dev:/dev", "/lib/modules:/lib/modules:ro", "/mnt/tests:/var/tmp"]
    env:
      CARGO_INCREMENTAL: "0"
      # The runner's root disk is too small.
      CARGO_TARGET_DIR: /var/tmp/target
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      # Not the action `tools`: this job would fill the full tier's cache without the Go programs.
      - uses: actions/setup-go@v5
        with:
          go-version: stable
          cache: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - name: Prepare the container
        run: |
          git config --global --add safe.directory "$PWD"
          chmod 1777 /var/tmp
          rustup component add clippy rustfmt
      - run: cargo xtask test --no-skips
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: gate-logs-${{ github.run_attempt }}
          path: /var/tmp/hf-*/**/*.log
