name: tools
description: Installs Go, and restores the Go programs and the built dependencies.
runs:
  using: composite
  steps:
    # In a container, the checkout belongs to another user.
    - run: git config --global --add safe.directory "$PWD"
      shell: bash
    - uses: actions/setup-go@v5
      id: go
      with:
        go-version: stable
        cache: false
    # The workspace's own crates are built anew, because the checkout is newer than the cache.
    - uses: actions/cache@v4
      with:
        key: full-${{ github.sha }}-${{ steps.go.outputs.go-version }}
        path: |
          /var/cache/holdfast/e2e
          /usr/local/cargo/registry
          target/debug
