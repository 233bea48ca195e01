# The further steps of the upgrade in published.rs.

install_previous() {
    mkdir previous
    tar -xf previous.tar -C previous
    helm install holdfast previous/charts/holdfast --namespace holdfast-system --create-namespace
}

upgrade_chart() { as_user "Upgrade on Kubernetes"; }
