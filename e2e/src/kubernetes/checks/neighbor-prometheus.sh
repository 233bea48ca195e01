# The steps of the check `neighbor-prometheus`. The operator and its Prometheus run in the check's namespace.

# The variable of the manual's commands.
namespace=$NAMESPACE

# Without --kubelet-service, the operator leaves nothing in kube-system.
bundle() { manifest | sed "s/^  namespace: default$/  namespace: $NAMESPACE/; /- --kubelet-service=/d"; }

# ask PATH EXPRESSION: evaluates Python with the `data` of an answer of Prometheus' API.
ask() {
    kubectl get --raw "/api/v1/namespaces/$NAMESPACE/services/prometheus-operated:web/proxy/api/v1/$1" |
        /usr/bin/python3 -c "import json, sys; data = json.load(sys.stdin)['data']; print(*sorted($2), sep='\n')"
}

# install VERSION: installs the operator, and a Prometheus that selects by label as that of kube-prometheus-stack does.
install() {
    helm history holdfast --namespace holdfast-system --max 1 | awk 'END {print $1}' > revision
    bundle | kubectl create --filename -
    kubectl create --filename role.yaml
    kubectl create clusterrolebinding prometheus --clusterrole prometheus --serviceaccount "$NAMESPACE:default"
    kubectl wait --for=condition=Established customresourcedefinitions --all --timeout=1m
    apps apply --filename - <<EOF
apiVersion: monitoring.coreos.com/v1
kind: Prometheus
metadata: {name: main}
spec:
  version: $1
  serviceMonitorNamespaceSelector: {}
  serviceMonitorSelector: {matchLabels: {release: kube-prometheus-stack}}
  ruleNamespaceSelector: {}
  ruleSelector: {matchLabels: {release: kube-prometheus-stack}}
EOF
}

connect() {
    manual 'Connect Prometheus'
    apps wait prometheus/main --for=condition=Available --timeout=4m
}

# The targets are exactly the pods that have a port for metrics.
all_are_up() {
    system get pods --field-selector status.phase=Running \
        --output 'jsonpath={range .items[*]}{.metadata.name} {.spec.nodeName} {..ports[?(@.name=="metrics")].name}{"\n"}{end}' |
        sed -n 's/ metrics$/ up/p' | LC_ALL=C sort > expected
    ask targets?state=active '" ".join([t["labels"]["pod"], t["labels"]["pod_node"], t["health"]]) for t in data["activeTargets"]' |
        diff expected -
}

all_rules_work() {
    system get prometheusrule holdfast --output 'jsonpath={range .spec.groups[*].rules[*]}{.alert}{.record} ok{"\n"}{end}' |
        LC_ALL=C sort > rules
    ask rules 'r["name"] + " " + r["health"] for g in data["groups"] for r in g["rules"]' | diff rules -
}

has_no_alerts() { [ -z "$(ask alerts 'a["labels"]["alertname"] for a in data["alerts"]')" ]; }

verify() {
    await all_are_up
    await all_rules_work
    # Prometheus renames a label of ours if the operator gives the target one of the same name.
    [ -z "$(ask labels 'name for name in data if name.startswith("exported_")')" ]
    await has_no_alerts
    [ "$(manual Verify | awk '{print $1, $2}')" = "$(wc -l < expected) \"health\":\"up\"" ]
    result "all $(wc -l < expected) targets are up, and all $(wc -l < rules) rules are evaluated"
}

clean_up() {
    helm rollback holdfast "$(< revision)" --namespace holdfast-system
    apps delete prometheus/main
    kubectl delete clusterrole/prometheus clusterrolebinding/prometheus
    bundle | kubectl delete --filename -
}
