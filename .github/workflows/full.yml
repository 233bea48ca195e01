# Runs every shard of the full tier on a new seed, and refuses skips. e2e/README.md says what the suites need.
name: full

on:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:
    inputs:
      seed:
        description: The seed of all random choices. Empty for a new one.
  workflow_call:

permissions:
  contents: read

defaults:
  run:
    shell: bash

env:
  CARGO_INCREMENTAL: "0"
  XDG_CACHE_HOME: /var/cache

jobs:
  binaries:
    strategy:
      matrix:
        commit: [HEAD, 1afb8b3b, 9d007024]
    runs-on: ubuntu-24.04
    container: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      # In a container, the checkout belongs to another user.
      - run: git config --global --add safe.directory "$PWD"
      - run: git checkout ${{ matrix.commit }} && cargo build --locked --release --package holdfast
      - uses: actions/upload-artifact@v4
        with:
          name: tested-${{ matrix.commit }}
          overwrite: true
          path: target/release/holdfast

  plan:
    runs-on: ubuntu-24.04
    container: rust:1.95-bookworm
    outputs:
      shards: ${{ steps.plan.outputs.shards }}
      seed: ${{ steps.plan.outputs.seed }}
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/tools
      - name: Build the Go programs once, for the cache
        run: cargo xtask e2e tools cluster sidecars snapshotter csi-sanity external-storage versitygw cnpg prometheus-operator velero
      # The seed stays the same when jobs are run again, so that a pass on another seed cannot replace a failure.
      - id: plan
        env:
          SEED: ${{ github.event.inputs.seed }}
        run: |
          cargo xtask test --shards | tee target/shards.txt
          shards=$(sed -E 's/^([^ ]+) .*/"\1"/' target/shards.txt | paste -sd,)
          printf 'shards=[%s]\nseed=%s\n' "$shards" "${SEED:-$GITHUB_RUN_ID}" | tee -a "$GITHUB_OUTPUT"

  shard:
    needs: [binaries, plan]
    strategy:
      fail-fast: false
      matrix:
        shard: ${{ fromJSON(needs.plan.outputs.shards) }}
    runs-on: ubuntu-24.04
    # The shards of unit tests and of arm64 build the workspace first.
    timeout-minutes: 90
    # The guest kernels and the release's images come from Debian. Tests need loop devices, and files outside the overlay.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init --cgroupns=host
      volumes: ["/dev:/dev", "/lib/modules:/lib/modules:ro", "/mnt/tests:/var/tmp"]
    env:
      HOLDFAST_BINARY: /opt/tested-HEAD/holdfast
      HOLDFAST_OLD_BINARY: /opt/tested-1afb8b3b/holdfast
      HOLDFAST_0_2_BINARY: /opt/tested-9d007024/holdfast
      HOLDFAST_XFSTESTS: /opt/xfstests
      HOLDFAST_PYNFS: /opt/pynfs
      HOLDFAST_S3_TESTS: /opt/s3-tests
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: ./.github/actions/tools
      - uses: actions/setup-node@v4
        with:
          node-version: 22
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - uses: actions/download-artifact@v4
        with:
          pattern: tested-*
          path: /opt
      - name: Install what the tests do not install themselves
        run: |
          chmod +x /opt/tested-*/holdfast
          chmod 1777 /var/tmp
          apt-get update
          apt-get install --yes --no-install-recommends crossbuild-essential-arm64 qemu-user
          rustup target add aarch64-unknown-linux-gnu
          rustup component add clippy rustfmt
      - name: Check out the foreign suites, at the commits of their expected failures
        run: |
          fetch() {
            commit=$(grep --max-count=1 --only-matching --perl-regexp 'commit \K[0-9a-f]+' "e2e/src/system/$3")
            git clone --quiet "https://github.com/$1" "$2"
            git -C "$2" checkout --quiet "$commit"
          }
          fetch kdave/xfstests "$HOLDFAST_XFSTESTS" xfstests/failures.txt
          fetch kofemann/pynfs "$HOLDFAST_PYNFS" nfs/pynfs-failures.txt
          fetch ceph/s3-tests "$HOLDFAST_S3_TESTS" s3/expected-failures.txt
      - run: cargo xtask test --shard "$SHARD" --seed "$SEED" --no-skips
        env:
          SHARD: ${{ matrix.shard }}
          SEED: ${{ needs.plan.outputs.seed }}
      - uses: actions/upload-artifact@v4
        if: ${{ !cancelled() }}
        with:
          name: results-${{ strategy.job-index }}
          overwrite: true
          path: |
            target/results
            target/durations.txt
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: logs-${{ strategy.job-index }}-${{ github.run_attempt }}
          path: /var/tmp/hf-*/**/*.log
