# The steps of `cargo xtask e2e run migrate`. The old volume is a local one on node1, whose /mnt is a directory of the lab.

old_dir=/srv/node1/mnt/$NAMESPACE
old_volume=$NAMESPACE-old

migrate() { kubectl holdfast migrate "$NAMESPACE/data" "$@"; }
copy_pod() { apps get pods --selector holdfast.io/migration "$@"; }
of_claim() { apps get pvc data --output "jsonpath={$1}"; }
of_old_volume() { kubectl get pv "$old_volume" --output "jsonpath={$1}"; }
is_running() { apps wait pod/db-0 --for=condition=Ready --timeout=10s; }

# describe DIR [ctime]: prints a line for each entry, with everything that a migration keeps.
describe() {
    /usr/bin/python3 - "$@" <<'EOF'
import hashlib, os, stat, sys
os.chdir(sys.argv[1])
paths = [b"."] + [os.path.join(top, name) for top, dirs, files in os.walk(b".") for name in dirs + files]
first_names = {}
for path in sorted(paths):
    s = os.lstat(path)
    line = [path, first_names.setdefault(s.st_ino, path), s.st_mode, s.st_uid, s.st_gid, s.st_mtime_ns, s.st_rdev]
    line += [(key, os.getxattr(path, key, follow_symlinks=False)) for key in sorted(os.listxattr(path, follow_symlinks=False))]
    if stat.S_ISREG(s.st_mode):
        with open(path, "rb") as file:
            line += [hashlib.md5(file.read()).hexdigest(), s.st_blocks * 512 + (1 << 20) < s.st_size]
    if stat.S_ISLNK(s.st_mode):
        line.append(os.readlink(path))
    print(line, s.st_ctime_ns if sys.argv[2:] else "")
EOF
}

# The application's /data, as the lab sees it.
mounted() {
    local process
    for process in /proc/[0-9]*; do
        if grep --quiet --line-regexp --null-data "MARK=$NAMESPACE" "$process/environ" 2> /dev/null; then
            echo "$process/root"/data
            return
        fi
    done
    return 1
}

# foreign_claim CLAIM VOLUME DIRECTORY
foreign_claim() {
    apps apply --filename - <<EOF
apiVersion: v1
kind: PersistentVolume
metadata: {name: $2}
spec:
  storageClassName: other
  accessModes: [ReadWriteOnce]
  capacity: {storage: 1Gi}
  persistentVolumeReclaimPolicy: Delete
  local: {path: /mnt/$3}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [node1]}]}]}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: $1, labels: {app: db}, annotations: {note: kept}}
spec: {storageClassName: other, volumeName: $2, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
EOF
}

prepare() {
    rm -rf "$old_dir"
    mkdir -p "$old_dir"
    /usr/bin/python3 - "$old_dir" <<'EOF'
import os, random, stat, struct, sys
os.chdir(sys.argv[1])
random.seed(1)
def write(path, size):
    with open(path, "wb") as file:
        file.write(random.randbytes(size))
for number in range(50000):
    os.makedirs(f"files/{number // 500}", exist_ok=True)
    write(f"files/{number // 500}/{number}", 70000 if number % 500 == 0 else random.randrange(400))
write("table", 24 << 20)
write(b"\xff not UTF-8", 10)
write("program", 100)
os.chown("program", 1000, 2000)
os.chmod("program", 0o6750)
os.setxattr("program", "user.note", b"kept")
os.setxattr("program", "security.capability", struct.pack("<5I", 0x2000001, 1 << 10, 0, 0, 0))
entries = [(1, 7, -1), (2, 5, 1000), (4, 5, -1), (16, 5, -1), (32, 0, -1)]
for kind in "access", "default":
    os.setxattr("files/1", f"system.posix_acl_{kind}", struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *e) for e in entries))
os.link("program", "files/2/program")
os.symlink("/etc", "link")
os.mkfifo("fifo")
os.mknod("null", stat.S_IFCHR | 0o600, os.makedev(1, 3))
with open("sparse", "wb") as file:
    file.seek(8 << 20)
    file.write(b"island")
    file.truncate(16 << 20)
os.chown(".", 1000, 2000)
EOF
    kubectl label namespace "$NAMESPACE" --overwrite pod-security.kubernetes.io/enforce=baseline
    foreign_claim data "$old_volume" "$NAMESPACE"
    apps apply --filename - <<EOF
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - {name: app, image: "$IMAGE", command: [sleep, 1d], env: [{name: MARK, value: $NAMESPACE}], volumeMounts: [{name: data, mountPath: /data}]}
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
EOF
    describe "$old_dir" ctime > before
    await is_running
    echo "the old volume has $(wc --lines < before) entries"
}

# A small claim without a pod, in a namespace with limits, and a class that retains volumes and cannot expand them.
restricted() {
    local small=(kubectl holdfast migrate "$NAMESPACE/small") uid copy
    mkdir -p "$old_dir-small"
    echo text > "$old_dir-small/file"
    foreign_claim small "$NAMESPACE-small" "$NAMESPACE-small"
    apps apply --filename - <<EOF
apiVersion: v1
kind: LimitRange
metadata: {name: small}
spec: {limits: [{type: Container, max: {cpu: 500m}, defaultRequest: {cpu: 10m}}]}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: $NAMESPACE}
provisioner: csi.holdfast.io
reclaimPolicy: Retain
EOF
    apps wait pvc/small --for='jsonpath={.status.phase}=Bound' --timeout=2m
    uid=$(apps get pvc small --output 'jsonpath={.metadata.uid}')
    refused 'ties the volume to one node' "${small[@]}" --storage-class holdfast-local
    "${small[@]}" --storage-class "$NAMESPACE"
    copy=$(apps get pvc --selector holdfast.io/migration --output 'jsonpath={.items[*].spec.volumeName}')
    apps create quota small --hard other.storageclass.storage.k8s.io/persistentvolumeclaims=0
    apps wait quota/small --for='jsonpath={.status.used.other\.storageclass\.storage\.k8s\.io/persistentvolumeclaims}=2' --timeout=2m
    refused 'another claim of the old StorageClass' "${small[@]}" --finish
    refused 'does not allow expansion' "${small[@]}" --size 2Gi
    "${small[@]}" --abandon
    [[ $(apps get pvc small --output 'jsonpath={.metadata.uid}') == "$uid" ]]
    kubectl wait --for=delete "pv/$copy" --timeout=2m
    apps delete quota/small limitrange/small pvc/small
    echo "a LimitRange was followed; a closed class, a fixed size and an unknown node were refused"
}

too_small() {
    local uid
    uid=$(of_claim .metadata.uid)
    refused 'the new volume is too small' migrate --size 16Mi
    [[ $(of_old_volume .spec.persistentVolumeReclaimPolicy) == Retain ]]
    migrate --abandon
    [[ $(of_old_volume .spec.persistentVolumeReclaimPolicy) == Delete && $(of_claim .metadata.uid) == "$uid" ]]
    [[ $(apps get pvc,pods --output name | wc --lines) == 2 ]]
    echo "a volume of 16 MiB was refused, and the migration abandoned"
}

is_copying() { apps logs --selector holdfast.io/migration --tail 1 | grep -E 'copying: [0-9]{4,} of'; }

# Kills the command and then its pod, in the middle of the copy.
killed_copy() {
    local reached
    start plugin kubectl-holdfast migrate "$NAMESPACE/data"
    await is_copying
    kill -KILL "$(< plugin.pid)"
    rm plugin.pid
    [[ $(copy_pod --output 'jsonpath={.items[*].status.phase}') == Running ]]
    reached=$(is_copying)
    apps delete pods --selector holdfast.io/migration
    manual Steps 1 2> resumed.log
    describe "$old_dir" ctime | cmp - before
    echo "killed at '$reached'; then $(grep -o -m1 'checked.*' resumed.log)"
}

# Changes the old volume as an application would, and kills the last step while it has the claim's name.
interrupted_finish() {
    local began
    refused 'in use by these pods: db-0' migrate --finish
    touch --reference "$old_dir/table" mtime
    in_pod db-0 'cd /data; echo changed | dd of=table bs=1 seek=5000000 conv=notrunc
        mv files/3 files/moved; rm -r files/4 files/2/program; echo file > files/4; rm link; mkdir link; echo new > link/passwd'
    touch --reference mtime "$old_dir/table"
    manual Steps 2
    describe "$old_dir" > wanted
    began=$SECONDS
    start plugin kubectl-holdfast migrate "$NAMESPACE/data" --finish
    until grep --quiet 'created claim data$' plugin.log; do
        kill -0 "$(< plugin.pid)" || { cat plugin.log >&2; return 1; }
        sleep 0.05
    done
    kill -KILL "$(< plugin.pid)"
    rm plugin.pid
    # The application is started too early, and must wait.
    manual Steps 4
    await apps wait pod/db-0 --for=condition=PodScheduled=false --timeout=10s
    manual Steps 3 2> finished.log
    await is_running
    began=$((SECONDS - began))
    [[ $(of_claim '.spec.storageClassName} {.metadata.labels.app} {.metadata.annotations.note') == 'holdfast db kept' ]]
    [[ $(apps get pvc,pods --output name | wc --lines) == 2 ]]
    [[ $(of_old_volume '.status.phase} {.spec.persistentVolumeReclaimPolicy') == 'Released Retain' ]]
    [[ $(stat --file-system --format %T "$(mounted)") == fuse* ]]
    describe "$(mounted)" | diff - wanted >&2
    migrate --finish | grep 'is on Holdfast'
    echo "equal trees after a pause of $began s; the last pass $(grep -o -m1 'checked.*' finished.log)"
}

go_back() {
    manual Steps 2
    manual 'Go back to the old volume'
    kubectl patch pv "$new" --patch '{"spec": {"persistentVolumeReclaimPolicy": "Delete"}}'
    manual Steps 4
    await is_running
    [[ $(of_claim .spec.volumeName) == "$old_volume" ]]
    describe "$(mounted)" | cmp - wanted
    [[ $(apps get pvc data --show-managed-fields --output yaml) != *kubectl-create* ]]
    echo "the application runs on the old volume again"
}

clean_up() {
    apps delete statefulset,pods,pvc --all
    kubectl delete "pv/$old_volume" "pv/$NAMESPACE-small" "storageclass/$NAMESPACE" --ignore-not-found
    rm -rf "$old_dir" "$old_dir-small"
}
