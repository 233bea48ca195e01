# The steps of the check `trusted`. Only the node of metadata replica 2 gets the label, so replica 0 has to move.

LABEL=node-restriction.kubernetes.io/holdfast
CLUSTER=clusters.holdfast.io/holdfast

upgrade() { helm upgrade holdfast charts/holdfast --namespace holdfast-system --reuse-values "$@"; }
trust() { upgrade --set-json "trustedNodeSelector={\"$1\": \"trusted\"}"; }
nodes_of() {
    system get pods --selector "app.kubernetes.io/component in ($1)" --output 'jsonpath={range .items[*]}{.spec.nodeName}{"\n"}{end}' | sort -u
}
is_only_on_trusted() { [ "$(nodes_of "$1")" = "$(< trusted)" ]; }

refuse_without_nodes() {
    refused 'use a label under node-restriction.kubernetes.io/' trust example.com/holdfast
    refused 'no node matches trustedNodeSelector' trust "$LABEL"
}

turn_on() {
    apps apply --filename - <<EOF
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {storageClassName: holdfast, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
EOF
    pod data
    fill data 4
    field pod/holdfast-metadata-2 .spec.nodeName > trusted
    kubectl label node "$(< trusted)" "$LABEL=trusted"
    trust "$LABEL"
    await is_only_on_trusted operator,csi-controller
    await has_reason "$CLUSTER" TooFewTrustedNodes
    await prints "$LABEL=trusted" kubectl holdfast doctor
    # A replica on an untrusted node starts again with the certificate that it has.
    system delete pod holdfast-metadata-1
    await has pod/holdfast-metadata-1 '.status.conditions[?(@.type=="Ready")].status' True
    is_intact data
}

gather() {
    upgrade --set cluster.metadata.replicas=1
    await is_only_on_trusted metadata
    await has pod/holdfast-metadata-0 .spec.nodeSelector '*node-restriction*'
    await has "$CLUSTER" .status.phase Ready
    is_intact data
    fill data 4
}

turn_off() {
    helm get values holdfast --namespace holdfast-system --output json | /usr/bin/python3 -c '
import json, sys
values = json.load(sys.stdin)
del values["trustedNodeSelector"], values["cluster"]["metadata"]["replicas"]
json.dump(values, sys.stdout)' > values.json
    helm upgrade holdfast charts/holdfast --namespace holdfast-system --reset-values --values values.json
    kubectl label node "$(< trusted)" "$LABEL-"
    await has "$CLUSTER" .status.metadata 3/3
    await has "$CLUSTER" .status.phase Ready
    is_intact data
}
