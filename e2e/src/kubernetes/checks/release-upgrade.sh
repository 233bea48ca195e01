# The further steps of the upgrade in published.rs.

install_previous() {
    mkdir previous
    tar -xf previous.tar -C previous
    helm install holdfast previous/charts/holdfast --namespace holdfast-system --create-namespace
}

upgrade_chart() { as_user "Upgrade on Kubernetes"; }

# The Cluster and the status show the mode, and no request was refused.
is_enforced() {
    local status
    has clusters.holdfast.io/holdfast .status.nodeAccess Enforce && status=$(kubectl holdfast status) &&
        [[ $status == *'node access: enforced'* && $status != *'ago: node'* ]]
}

# A refusal is reported after some seconds, and listed for an hour.
stays_enforced() {
    await is_enforced
    claim late ReadWriteOnce
    pod late
    fill late 1
    is_intact late
    sleep 20
    is_enforced
    kubectl holdfast doctor --check node-access
}
