# Builds the Dockerfile, installs the chart on kind in a namespace that denies all other traffic, and runs the smoke test.
name: kind

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  smoke:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    env:
      # The test pods need bash and flock.
      TEST_IMAGE: docker.io/library/debian:bookworm-slim
    steps:
      - uses: actions/checkout@v4
      - uses: azure/setup-helm@v4
      # It builds csi-sanity.
      - uses: actions/setup-go@v5
        with:
          go-version: stable
          cache: false
      - name: Check that the sidecars' images are published
        run: |
          helm template charts/holdfast --set snapshots.enabled=true | grep --only-matching 'registry\.k8s\.io/[^ ]*' |
            xargs --verbose --max-args=1 docker manifest inspect > /dev/null
      - name: Build both images
        run: |
          version=$(sed -n 's/^appVersion: //p' charts/holdfast/Chart.yaml)
          docker build --tag "holdfast.test/holdfast:$version" .
          docker build --target samba --tag "holdfast.test/holdfast-samba:$version" .
          docker run --rm "holdfast.test/holdfast-samba:$version" holdfast --version
          docker builder prune --all --force
          echo "IMAGE=holdfast.test/holdfast:$version" >> "$GITHUB_ENV"
      - run: |
          echo '{kind: Cluster, apiVersion: kind.x-k8s.io/v1alpha4, nodes: [{role: control-plane}, {role: worker}, {role: worker}]}' \
            > "$RUNNER_TEMP/kind.yaml"
      - uses: helm/kind-action@v1
        with:
          version: v0.30.0
          cluster_name: kind
          config: ${{ runner.temp }}/kind.yaml
      - name: Install the chart
        run: |
          kind load docker-image "$IMAGE"
          # The tests need exactly three nodes for their pods.
          kubectl taint node kind-control-plane node-role.kubernetes.io/control-plane-
          kubectl create namespace holdfast-system
          kubectl --namespace holdfast-system create --filename - <<'END'
          apiVersion: networking.k8s.io/v1
          kind: NetworkPolicy
          metadata: {name: deny-all}
          spec: {podSelector: {}, policyTypes: [Ingress, Egress]}
          END
          # The second round is an upgrade, which runs the hook.
          for _ in 1 2; do
            helm upgrade --install holdfast charts/holdfast --namespace holdfast-system --wait --timeout 10m \
              --set networkPolicy.create=true,cluster.storage.directory.keepFree=0%
          done
          helm test holdfast --namespace holdfast-system
      - name: Run the smoke test
        run: cargo xtask e2e run --kubeconfig ~/.kube/config --image "$TEST_IMAGE" values modes sanity nodes shared
      - if: failure()
        run: kind export logs "$RUNNER_TEMP/logs"
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: kind-logs-${{ github.run_attempt }}
          path: ${{ runner.temp }}/logs
