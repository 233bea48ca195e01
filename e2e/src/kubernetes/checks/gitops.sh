# The steps of `cargo xtask e2e run gitops`. Helm applies on the server, so a field that a command has kept is a conflict.

ours() { helm upgrade holdfast charts/holdfast --namespace holdfast-system --server-side=true "$@"; }

own_chart() {
    kubectl holdfast scrub pause
    ours
    has hfc/holdfast .spec.scrub.paused true
    ours --set cluster.scrub.paused=false,cluster.scrub.periodDays=9
    kubectl holdfast scrub pause
    kubectl holdfast scrub set --period 5
    prints 'Helm has set another value' system get events --field-selector reason=ManagedElsewhere
    ours
    has hfc/holdfast .spec.scrub.periodDays 9
    # Helm still manages the fields, so it removes them.
    kubectl holdfast scrub set --period 5
    ours --reset-values
    has hfc/holdfast .spec.scrub.periodDays ''
    echo "the chart is upgraded after scrub pause and scrub set"
}

health() {
    refused 'Cluster/holdfast-system/holdfast' ours --wait --timeout 60s --set cluster.storage.nodeSelector.disks=none
    has hfc/holdfast '.status.conditions[?(@.type=="Stalled")].status' True
    ours --wait --timeout 5m --reset-values --set cluster.client.threads=3
    [[ $(field daemonset/holdfast-client .status.updatedNumberScheduled) == "$(field daemonset/holdfast-client .status.numberReady)" ]]
    has hfc/holdfast '.status.conditions[?(@.type=="Reconciling")].status' ''
    echo "helm --wait fails for a spec that is refused, and waits for an update"
}

# release VERSION CLASS SIZE RETENTION: installs or upgrades the application. Only its first version has the label `old`.
release() {
    mkdir -p app/templates
    printf 'apiVersion: v2\nname: app\nversion: %s\n' "$1" > app/Chart.yaml
    cat > app/templates/all.yaml <<EOF
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data
  labels: {helm.sh/chart: app-$1{{ if eq .Chart.Version "1.0.0" }}, old: label{{ end }}}
spec: {storageClassName: $2, accessModes: [ReadWriteOnce], resources: {requests: {storage: $3}}}
---
apiVersion: holdfast.io/v1alpha1
kind: Volume
metadata: {name: gitops, namespace: holdfast-system}
spec: {capacity: 64Mi, trashRetention: $4}
EOF
    helm upgrade --install app ./app --namespace "$NAMESPACE" --server-side=true --wait --timeout 2m
}

application() {
    release 1.0.0 holdfast 64Mi 1h
    kubectl holdfast migrate "$NAMESPACE/data" --storage-class holdfast-shared --finish
    release 1.0.1 holdfast-shared 64Mi 1h
    [[ -z $(apps get pvc --selector old --output name) ]]
    kubectl holdfast volume set gitops --trash-retention 2h
    prints 'Helm has set another value' kubectl holdfast volume resize "$NAMESPACE/data" --size 128MiB
    release 1.0.2 holdfast-shared 256Mi 3h
    has volumes.holdfast.io/gitops .spec.trashRetention 3h
    echo "the application is upgraded after migrate, volume set and volume resize"
}

clean_up() {
    local old
    old=$(apps get pvc data --ignore-not-found --output 'jsonpath={.metadata.annotations.holdfast\.io/migrated-from}')
    [[ -z $old ]] || kubectl patch pv "$old" --patch '{"spec": {"persistentVolumeReclaimPolicy": "Delete"}}'
    system patch volumes.holdfast.io gitops --type merge --patch '{"spec": {"erase": true}}' || true
    ours --reset-values --wait --timeout 5m
}
