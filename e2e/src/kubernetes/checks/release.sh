# The steps of published.rs. The release is in the directory `files`, and in the registry's directory.

PORT=$(< port) VERSION=$(sed -n 's/^version: //p' charts/holdfast/Chart.yaml)
REGISTRY=127.0.0.1:$PORT/team
export SSL_CERT_FILE=/srv/ca.crt

# Serves the registry. A node has a loopback of its own, so containerd is sent to the gateway.
serve() {
    mkdir -p "/srv/registries/127.0.0.1:$PORT"
    printf '[host."https://%s:%s"]\nca = "/srv/ca.crt"\n' "$api" "$PORT" > "/srv/registries/127.0.0.1:$PORT/hosts.toml"
    start registry docker-registry serve pull.yaml
    await curl --silent --fail --cacert /srv/ca.crt "https://127.0.0.1:$PORT/v2/"
}

# as_user SECTION: runs a section of the manual among the downloaded files, away from the checkout's chart and binary.
as_user() {
    cp -n cosign.pub files/
    cat "manual/$1".* | (cd files; PATH=/usr/local/bin:$PATH bash -eu -c "REGISTRY=$REGISTRY VERSION=$VERSION; $(cat)")
}

fails() { ! "$@"; }

verify() {
    as_user "Verify the files"
    as_user "Verify the images and the chart"
    cosign verify --key cosign.pub --insecure-ignore-tlog --new-bundle-format=false "$REGISTRY/holdfast:$VERSION"

    cp files/SHA256SUMS sums
    sed -i 1d files/SHA256SUMS
    fails as_user "Verify the files"
    mv sums files/SHA256SUMS

    COSIGN_PASSWORD='' cosign generate-key-pair --output-key-prefix other
    cp other.pub files/cosign.pub
    fails as_user "Verify the images and the chart"
    cp cosign.pub files/
}

use_archive() {
    # The lab's root filesystem is read-only.
    mount -t tmpfs tmpfs /usr/local
    as_user "Install the command"
    grep -q 'jemalloc/COPYING' /usr/local/share/doc/holdfast/THIRD-PARTY-LICENSES.txt
    mkdir mnt
    for round in 1 2; do
        start up /usr/local/bin/holdfast up --data data --mount mnt --capacity 1GiB
        await mountpoint -q mnt
        [ "$round" = 2 ] || cp -r /usr/local/share mnt/
        diff -r /usr/local/share mnt/share
        stop up
    done
    umount /usr/local
}

install_chart() {
    as_user "Install on Kubernetes"
    as_user "Get the chart as a directory"
    grep -q "repository: $REGISTRY/holdfast" files/charts/holdfast/values.yaml
}

run_samba() {
    apps run samba --image "$REGISTRY/holdfast-samba:$VERSION" --restart=Never -- \
        sh -ec 'smbd --version; cd /usr/share; test -s doc/busybox-static/copyright; test -s common-licenses/GPL-2'
    apps wait pod/samba --for=jsonpath='{.status.phase}=Succeeded' --timeout=3m
}

all_have_pulled() {
    for node in $(kubectl get nodes --output jsonpath='{.items[*].metadata.name}'); do
        grep -q "^$(address_of "${node#node}") .*GET /v2/team/holdfast/blobs/.* 200 " registry.log
    done
}
