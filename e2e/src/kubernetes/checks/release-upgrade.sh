# The further steps of the upgrade in published.rs.

install_previous() {
    mkdir previous
    tar -xf previous.tar -C previous
    helm install holdfast previous/charts/holdfast --namespace holdfast-system --create-namespace
}

upgrade_chart() { as_user "Upgrade on Kubernetes"; }

# has_mode MODE TEXT: the Cluster and the status show the mode, and no request was refused or would have been.
has_mode() {
    local status
    has clusters.holdfast.io/holdfast .status.nodeAccess "$1" && status=$(kubectl holdfast status) &&
        [[ $status == *"node access: $2"* && $status != *'ago: node'* ]]
}

# A refusal is reported after some seconds, and an audit lists it for an hour.
audit() {
    await has_mode Audit 'only audited'
    sleep 10
    has_mode Audit 'only audited'
    kubectl holdfast doctor --check node-access > doctor.log
    grep 'any node can open any volume' doctor.log
    fails grep 'would be refused' doctor.log
}

enforce() {
    as_user "Get the chart as a directory"
    as_user "Turn enforcement on"
    await has_mode Enforce enforced
    claim late ReadWriteOnce
    pod late
    fill late 1
    is_intact late
    sleep 20
    has_mode Enforce enforced
    kubectl holdfast doctor --check node-access
}
