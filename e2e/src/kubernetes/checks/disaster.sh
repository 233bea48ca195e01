# What the checks `disaster-before` and `disaster-after` share. One pod in each namespace mounts all claims of that namespace.

TEAMS=(e2e-shop e2e-crm e2e-wiki)

claims_of() { kubectl --namespace "$1" get pvc --output 'jsonpath={.items[*].metadata.name}'; }
in_team() { kubectl --namespace "$1" exec app -- sh -ec "$2"; }
count() { system get "$1" --output name | wc -l; }

# add_target BUCKET ENDPOINT ACCESS_KEY SECRET_KEY
add_target() {
    system create secret generic e2e-vault --from-literal "AWS_ACCESS_KEY_ID=$3" --from-literal "AWS_SECRET_ACCESS_KEY=$4" \
        --from-literal "backupKey=$(printf %064d 7)"
    helm upgrade holdfast charts/holdfast --namespace holdfast-system --reuse-values \
        --set-json "cluster.backupTargets=[{\"name\": \"vault\", \"bucket\": \"$1\", \"endpoint\": \"$2\", \"secretName\": \"e2e-vault\"}]"
    kubectl apply --filename - <<EOF
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: e2e-backed-up}
provisioner: csi.holdfast.io
parameters: {backupTarget: vault, backupSchedule: "1d:3"}
EOF
    await has statefulset/holdfast-replicator .status.readyReplicas 1
    await is_target_ready
}

is_target_ready() { [[ $(kubectl holdfast backup target list --json) == *'"state":"ready"'* ]]; }

start_pods() {
    local team name mounts volumes
    for team in "${TEAMS[@]}"; do
        mounts= volumes=
        for name in $(claims_of "$team"); do
            mounts+="{name: $name, mountPath: /data/$name}, "
            volumes+="{name: $name, persistentVolumeClaim: {claimName: $name}}, "
        done
        await kubectl --namespace "$team" get serviceaccount default
        kubectl --namespace "$team" apply --filename - <<EOF
apiVersion: v1
kind: Pod
metadata: {name: app}
spec:
  terminationGracePeriodSeconds: 1
  containers: [{name: app, image: "$IMAGE", command: [sleep, 1d], volumeMounts: [${mounts%, }]}]
  volumes: [${volumes%, }]
EOF
    done
    for team in "${TEAMS[@]}"; do kubectl --namespace "$team" wait pod/app --for=condition=Ready --timeout=8m; done
}

# Prints each claim, and the attributes and the checksum of each of its files.
trees() {
    local team name
    for team in "${TEAMS[@]}"; do
        for name in $(claims_of "$team"); do echo "claim $team/$name"; done
        in_team "$team" 'cd /data; find . -mindepth 2 | sort | xargs stat -c "%N %F %a %u %Y"; find . -type f | sort | xargs md5sum'
    done
}

back_up() {
    local plan
    for plan in $(system get hfb --output 'jsonpath={.items[*].metadata.name}'); do
        await has_reason "hfb/$plan" Working
        kubectl holdfast backup now "$plan"
    done
}

has_plans() { (($(count hfb) == $1)); }
