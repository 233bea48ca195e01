# Makes a release from a tag such as v0.5.0. Started by hand, it only writes the files.
# docs/releasing.md has the procedure and the settings.
name: release

on:
  push:
    tags: ["v[0-9]+.*"]
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  test:
    uses: ./.github/workflows/full.yml

  kind:
    uses: ./.github/workflows/kind.yml

  build:
    strategy:
      matrix:
        include:
          - {architecture: amd64, runner: ubuntu-24.04}
          - {architecture: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    # Binaries built on Debian 12 run with glibc 2.34.
    container: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v4
      - name: Check that the tag is the workspace's version
        if: github.event_name == 'push'
        run: grep --fixed-strings --line-regexp "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: cargo build --locked --release --package holdfast --package plugin
      - run: target/release/holdfast --version
      - uses: actions/upload-artifact@v4
        with:
          name: binary-${{ matrix.architecture }}
          path: |
            target/release/holdfast
            target/release/kubectl-holdfast

  macos:
    strategy:
      matrix:
        target: [aarch64-apple-darwin, x86_64-apple-darwin]
    runs-on: macos-15
    env:
      CARGO_PROFILE_RELEASE_STRIP: symbols
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install 1.95 --profile minimal --target ${{ matrix.target }}
      - run: cargo +1.95 build --locked --release --package plugin --target ${{ matrix.target }}
      - if: matrix.target == 'aarch64-apple-darwin'
        run: target/${{ matrix.target }}/release/kubectl-holdfast --version
      - uses: actions/upload-artifact@v4
        with:
          name: binary-${{ matrix.target }}
          path: target/${{ matrix.target }}/release/kubectl-holdfast

  release:
    needs: [test, kind, build, macos]
    runs-on: ubuntu-24.04
    container: rust:1.95-bookworm
    environment: ${{ github.event_name == 'push' && 'release' || 'trial' }}
    permissions:
      contents: read
      packages: write
    steps:
      - uses: actions/checkout@v4
      # In a container, the checkout belongs to another user.
      - run: git config --global --add safe.directory "$PWD"
      - uses: actions/download-artifact@v4
        with:
          pattern: binary-*
          path: target/binaries
      - uses: actions/download-artifact@v4
        with:
          pattern: results-*
          path: target/shards
      - run: for results in target/shards/*/results; do cp -r "$results" target; done
      - run: apt-get update && apt-get install --yes --no-install-recommends binutils-aarch64-linux-gnu busybox-static gettext-base skopeo
      - uses: azure/setup-helm@v4
      - uses: sigstore/cosign-installer@v4.0.0
        with:
          # The version of the tests, in crates/testing/tooling/src/conda.rs.
          cosign-release: v3.0.4
      # It installs mdBook, which builds the manual.
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      # In a step of its own, so that no build script sees the key.
      - run: cargo build --locked --package xtask
      - name: Write, sign and push the release
        env:
          REGISTRY: ${{ vars.REGISTRY || format('ghcr.io/{0}', github.repository_owner) }}
          REGISTRY_USER: ${{ vars.REGISTRY_USER || github.actor }}
          REGISTRY_PASSWORD: ${{ vars.REGISTRY_USER && secrets.REGISTRY_PASSWORD || (!vars.REGISTRY && github.token) || '' }}
          COSIGN_KEY: ${{ secrets.COSIGN_KEY }}
          COSIGN_PASSWORD: ${{ secrets.COSIGN_PASSWORD }}
        run: |
          chmod +x target/binaries/*/*
          plugins=(target/binaries/*/kubectl-holdfast)
          publish=()
          if [ "$GITHUB_EVENT_NAME" = push ]; then
            cosign login "${REGISTRY%%/*}" --username "$REGISTRY_USER" --password-stdin <<< "$REGISTRY_PASSWORD"
            publish=(--push --key env://COSIGN_KEY)
          fi
          target/debug/xtask release --output target/files \
            --binary target/binaries/binary-amd64/holdfast --binary target/binaries/binary-arm64/holdfast \
            "${plugins[@]/#/--plugin=}" \
            --registry "${REGISTRY,,}" "${publish[@]}" \
            --url "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/releases/download/$GITHUB_REF_NAME"
      - uses: actions/upload-artifact@v4
        with:
          name: files
          path: target/files

  draft:
    needs: release
    if: github.event_name == 'push'
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: files
      - name: Attach the files to a draft release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "Holdfast ${GITHUB_REF_NAME#v}" \
            --notes "See the [changelog]($GITHUB_SERVER_URL/$GH_REPO/blob/$GITHUB_REF_NAME/CHANGELOG.md)." ./*
