# The steps of the check `gateways`.

export AWS_EC2_METADATA_DISABLED=true AWS_DEFAULT_REGION=us-east-1

command_of() { field "hfg/$1" '.status.exports[0].command'; }
is_gone() { [ -z "$(system get "$@" --ignore-not-found --output name)" ]; }
gateway() { system apply --filename - <<< "{apiVersion: holdfast.io/v1alpha1, kind: Gateway, metadata: {name: other}, spec: {$1}}"; }

prepare() {
    # A failed run leaves these.
    system delete --ignore-not-found --cascade=foreground hfg/{s3,nfs,smb,other} secret/{s3-keys,smb-users}
    claim data ReadWriteMany
    pod data
    seq 500000 > sample
    in_pod data 'seq 500000 > /tmp/sample; cp /tmp/sample /data/from-pod; touch /data/lock; chmod a+w /data /data/lock'
    manual "Allow the export"
}

# The pod must see the sample under this name.
pod_has() { [ "$(in_pod data "sha256sum < /data/$1")" = "$(sha256sum < sample)" ]; }

refusals() {
    local exports="exports: [{namespace: $NAMESPACE, claim: data}]"
    refused "need networks" gateway "protocol: NFS, $exports"
    refused "CIDR notation" gateway "protocol: NFS, networks: [everybody], $exports"
    refused "need a secret" gateway "protocol: S3, $exports"
    gateway "protocol: NFS, networks: [192.0.2.0/24], $exports"
    await has_reason hfg/other ClaimNotAllowed
    is_gone statefulset other-gateway
    await refused ClaimNotAllowed kubectl holdfast doctor --check gateways
    system delete hfg other
}

s3() { . ./credentials; aws --endpoint-url "https://$(field hfg/s3 .status.address)" --ca-bundle ca.crt s3 "$@"; }

serve_s3() {
    balance s3-gateway 198.51.100.1
    manual "Serve S3"
    declare -p AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY > credentials
    await $(command_of s3)
    s3 cp s3://data/from-pod - | cmp - sample
    s3 cp sample s3://data/from-s3
    pod_has from-s3
    keeps_sub_path
}

# The gateway removes a directory with its last key, unless a pod has mounted it.
keeps_sub_path() {
    for dir in mounted other; do s3 cp sample "s3://data/$dir/key"; done
    apps apply --filename - <<EOF
apiVersion: v1
kind: Pod
metadata: {name: sub-path}
spec:
  nodeSelector: {kubernetes.io/hostname: node2}
  terminationGracePeriodSeconds: 1
  containers: [{name: app, image: "$IMAGE", command: [sleep, 1d], volumeMounts: [{name: data, mountPath: /data, subPath: mounted}]}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
EOF
    apps wait pod/sub-path --for=condition=Ready --timeout=4m
    for dir in mounted other; do s3 rm "s3://data/$dir/key"; done
    await in_pod data 'test ! -e /data/other'
    in_pod sub-path 'echo kept > /data/file'
    [ "$(s3 cp s3://data/mounted/file -)" = kept ]
    apps delete pod sub-path
}

serve_nfs() {
    balance nfs-gateway 198.51.100.2
    manual "Serve NFS"
    manual "Add pNFS"
    await has hfg/nfs .status.dataServers 3/3
}

serve_smb() {
    balance smb-gateway 198.51.100.3
    manual "Serve SMB"
    echo "$password" > password
}

# Moves the NFS and SMB pods to a node, from which they are free to move on.
gather_on() {
    kubectl taint nodes --selector "kubernetes.io/hostname!=$1" e2e=away:NoSchedule
    system delete pod nfs-gateway-0 smb-gateway-0
    for name in nfs smb; do await has "pod/$name-gateway-0" .spec.nodeName "$1"; done
    kubectl taint nodes --selector "kubernetes.io/hostname!=$1" e2e-
    system wait pod/{nfs,smb}-gateway-0 --for=condition=Ready --timeout=3m
}

# Waits in the background for a lock through the pod's mount, and then creates the file `granted`.
contend() {
    local mount="/var/lib/kubelet/pods/$(apps get pod data --output 'jsonpath={.metadata.uid}')/volumes/*csi/*/mount"
    start contender nsenter --target "$(< /srv/node1/pid)" --mount /usr/bin/python3 -uc "
import fcntl, glob
file = open(glob.glob('$mount/lock')[0], 'r+')
print('waiting')
fcntl.lockf(file, fcntl.LOCK_EX)
open('$PWD/granted', 'w')"
    await grep waiting contender.log
}

# A second claim, whose key is missing at first, must not stop the share of the first.
missing_key() {
    kubectl apply --filename - <<EOF
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: e2e-tenant-key}
provisioner: csi.holdfast.io
parameters:
  encryption: aes-256-gcm
  csi.storage.k8s.io/node-stage-secret-name: key
  csi.storage.k8s.io/node-stage-secret-namespace: $NAMESPACE
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: locked, namespace: $NAMESPACE, labels: {gateway.holdfast.io/smb: allow}}
spec: {storageClassName: e2e-tenant-key, accessModes: [ReadWriteMany], resources: {requests: {storage: 1Gi}}}
EOF
    system patch hfg smb --type=json \
        --patch '[{"op": "add", "path": "/spec/exports/-", "value": {"namespace": "'"$NAMESPACE"'", "claim": "locked"}}]'
    await has_reason hfg/smb MountFailed
    await has hfg/smb .status.pods 1/1
    apps create secret generic key --from-literal=1="$(printf %032d 1 | base64)"
    await has_reason hfg/smb Working
    await is_gone pods --selector app.kubernetes.io/component=smb-probe
    kubectl delete storageclass e2e-tenant-key
}

clean_up() {
    # A rotation of the CA waits for these reports: two of S3, one of NFS and three of data servers.
    [ "$(kubectl holdfast cert status | grep -c '\.gateway .* ago')" = 6 ]
    refused "gateways are still serving" holdfast operator may-uninstall
    apps label pvc data gateway.holdfast.io/s3-
    await is_gone statefulset s3-gateway
    manual "Remove the gateways"
    await is_gone all,pvc,secrets,networkpolicies --selector 'app.kubernetes.io/instance in (s3,nfs,smb)'
    await is_gone persistentvolumes --selector holdfast.io/alias
    pod_has from-smb
}
