# The functions that all scripts of steps.rs share. They need NAMESPACE and IMAGE.

export KUBECONFIG=/srv/admin.kubeconfig PATH=$PWD/bin:/srv/bin:/srv/tools:$PATH HOME=$PWD
. /srv/network.sh

apps() { kubectl --namespace "$NAMESPACE" "$@"; }
system() { kubectl --namespace holdfast-system "$@"; }
field() { system get "$1" --output "jsonpath={$2}"; }
has() { [[ $(field "$1" "$2") == $3 ]]; }
has_reason() { has "$1" '.status.conditions[?(@.type=="Ready")].reason' "$2"; }
in_pod() { apps exec "$1" -- sh -ec "$2"; }

# manual SECTION [BLOCK]: runs the commands of a section of the page.
manual() { for block in "manual/$1".${2:-*}; do . "$block"; done; }

# prints PATTERN COMMAND...: whether the command's output or errors contain the glob pattern, whatever its exit code.
prints() { [[ $("${@:2}" 2>&1) == *$1* ]]; }

# refused TEXT COMMAND...: the command must fail and print the text.
refused() {
    local printed
    if printed=$("${@:2}" 2>&1) || [[ $printed != *"$1"* ]]; then
        echo "expected a refusal with '$1': $printed" >&2
        return 1
    fi
}

# Repeats a command until it succeeds.
await() {
    local deadline=$((SECONDS + 240))
    until "$@" 2> /dev/null; do
        if ((SECONDS > deadline)); then
            echo "timed out: $*" >&2
            system get hfg,hfr,hfsite,hfb,pods >&2
            return 1
        fi
        sleep 2
    done
}

# start NAME COMMAND...: runs a program in the background, until `stop NAME` or the end of the check.
start() {
    setsid "${@:2}" > "$1.log" 2>&1 < /dev/null &
    echo $! > "$1.pid"
}

stop() {
    kill "$(< "$1.pid")" || true
    await test ! -e "/proc/$(< "$1.pid")/exe"
    rm "$1.pid"
}

stop_all() { for file in $(ls -t -- *.pid 2> /dev/null); do stop "${file%.pid}"; done; }

# claim NAME MODE: creates an encrypted claim.
claim() {
    kubectl apply --filename - <<EOF
{apiVersion: v1, kind: Secret, metadata: {name: e2e-keys, namespace: holdfast-system}, stringData: {"1": "$(printf %032d 1 | base64)"}}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: e2e-encrypted}
provisioner: csi.holdfast.io
parameters:
  encryption: aes-256-gcm
  csi.storage.k8s.io/node-stage-secret-name: e2e-keys
  csi.storage.k8s.io/node-stage-secret-namespace: holdfast-system
  csi.storage.k8s.io/node-publish-secret-name: e2e-keys
  csi.storage.k8s.io/node-publish-secret-namespace: holdfast-system
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: $1, namespace: $NAMESPACE}
spec: {storageClassName: e2e-encrypted, accessModes: [$2], resources: {requests: {storage: 1Gi}}}
EOF
}

# pod CLAIM: starts a pod of the same name on node1, with the claim at /data.
pod() {
    apps apply --filename - <<EOF
apiVersion: v1
kind: Pod
metadata: {name: $1}
spec:
  nodeSelector: {kubernetes.io/hostname: node1}
  terminationGracePeriodSeconds: 1
  containers: [{name: app, image: "$IMAGE", command: [sleep, 1d], volumeMounts: [{name: data, mountPath: /data}]}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: $1}}]
EOF
    apps wait "pod/$1" --for=condition=Ready --timeout=4m
}

# lies_on CLAIM NODE MIB: whether the disks of that node, and no others, have at least so much of the claim's data.
lies_on() {
    kubectl holdfast policy get "$NAMESPACE/$1" --json | /usr/bin/python3 -c '
import json, sys
shares = json.load(sys.stdin)["stored"]["location"]["nodes"]
is_whole = sum(share["bytes"] for share in shares) >= int(sys.argv[2]) << 20
sys.exit(not (is_whole and {share["node"] for share in shares} == {sys.argv[1]}))' "$2" "$3"
}

# fill POD MIB: writes random data to the pod's volume. is_intact POD: reads it back, past the kernel's cache.
fill() { in_pod "$1" "cd /data; head -c $(($2 << 20)) /dev/urandom > file; md5sum < file > sum; sync file sum"; }
is_intact() { in_pod "$1" 'cd /data; [ "$(dd if=file iflag=direct bs=1M 2> /dev/null | md5sum)" = "$(cat sum)" ]'; }

# balance SERVICE ADDRESS: acts as a load balancer like MetalLB, which routes the address to a node with a ready pod.
balance() { start "$1" bash -c ". ./steps.sh; announce $*"; }

announce() {
    trap 'trap - TERM; kill 0' TERM
    await system patch service "$1" --subresource=status --patch "{\"status\": {\"loadBalancer\": {\"ingress\": [{\"ip\": \"$2\"}]}}}"
    system get endpointslices --selector "kubernetes.io/service-name=$1" --watch \
        --output 'go-template={{range .endpoints}}{{if .conditions.ready}}{{.nodeName}} {{end}}{{end}}{{"\n"}}' |
        while read -r node _; do
            [ -z "$node" ] || ip route replace "$2" via "$(address_of "${node#node}")"
        done &
    wait
}
