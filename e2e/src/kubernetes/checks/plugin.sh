# The steps of `cargo xtask e2e run plugin`. In NAMESPACE, the pod `db` writes to the claim `db`.

claim=$NAMESPACE/db
system() { kubectl --namespace holdfast-system "$@"; }
admin() { kubectl holdfast "$@"; }
viewer() { kubectl holdfast "$@" --kubeconfig viewer; }
field() { system get "$1" --output "jsonpath={$2}"; }

# The command must succeed, or fail, with output that matches the first argument.
says() { "${@:2}" > out 2>&1 && grep -Eq -- "$1" out; }
refuses() { ! "${@:2}" > out 2>&1 && grep -Eq -- "$1" out; }

# Repeats a command until it succeeds.
await() {
    local deadline=$((SECONDS + 90))
    until "$@"; do [ $SECONDS -lt $deadline ] || return; sleep 1; done
}

clean_up() {
    [ -z "${forwarder:-}" ] || kill "$forwarder" || true
    system delete rolebinding/plugin-test secret/plugin-test --ignore-not-found
    system patch clusters.holdfast.io holdfast --type=merge --patch '{"spec": {"scrub": null}}'
}
trap clean_up EXIT
trap 'echo "failed in line $LINENO, called from ${BASH_LINENO[*]}; the last output: $(cat out)" >&2' ERR

echo "== the manual"
await says 'pods: +db' admin volume describe "$claim"
. ./manual.sh
volume=$(kubectl --namespace "$NAMESPACE" get pvc db --output 'jsonpath={.spec.volumeName}')
says '^2Gi$' kubectl --namespace "$NAMESPACE" get pvc db --output 'jsonpath={.spec.resources.requests.storage}'
says '^lz4$' field "volumes.holdfast.io/$volume" .spec.compression
says 'holdfast-admin \(.+modify-volume' system get events --field-selector reason=AdminChange
says 'intact backup' admin metadata verify holdfast.meta
says '"backup_age_seconds":[0-9]' admin status --json
await says "$claim .* [1-9][0-9]* +[0-9.]+ ms" admin top

echo "== the other commands"
for command in "volume list" "snapshot list" "session list" "job list" heat; do says "$claim" admin $command; done
for command in "disk list" "node list"; do says node1 admin $command; done
for command in "lock list" "node revoked" "job limit none" "disk rebalance --wait" "policy history $claim"; do says . admin $command; done
says leads admin metadata replicas
refuses 'replica 1234 not found' admin metadata remove 1234
await says 'no problems|not checked' admin fsck
await says '^M /busy' admin snapshot diff "$claim@before-upgrade"
refuses mounted admin snapshot rollback "$claim@before-upgrade"
says /uploads admin policy set "$claim" --path uploads --compression zstd
says 1234 admin quota set / --in "$claim" --user 1234 --bytes 1MiB
says /uploads admin quota set /uploads --in "$claim" --inodes 1
refuses 'uota exceeded' kubectl --namespace "$NAMESPACE" exec db -- touch /data/uploads/one
refuses 'not bound to a Holdfast volume' admin volume describe "$NAMESPACE/none"
refuses 'give Holdfast.s namespace' admin status -n "$NAMESPACE"

echo "== resources"
says paused admin scrub pause
says '^true$' field clusters.holdfast.io/holdfast .spec.scrub.paused
says . admin scrub resume
says . admin volume set "$claim" --trash-retention 0
says '^0$' field "volumes.holdfast.io/$volume" .spec.trashRetention
refuses "kubectl -n $NAMESPACE delete pvc db" admin volume delete "$claim" --yes
refuses 'kubectl drain node1' admin node drain node1
says 'clone of' admin volume clone "$claim@before-upgrade" plugin-copy
await says 'kind: PersistentVolumeClaim' admin operator pv plugin-copy
says /uploads admin quota set /uploads --in plugin-copy --inodes 9
says 3.0 admin volume resize plugin-copy --size 3GiB
says '^3Gi$' field volumes.holdfast.io/plugin-copy .spec.capacity
says . admin volume set plugin-copy --trash-retention 1h
system patch volumes.holdfast.io/plugin-copy --type=merge --patch '{"spec": {"accessModes": ["ReadWriteMany"]}}'
says trash admin volume delete plugin-copy --yes
await refuses NotFound system get volumes.holdfast.io/plugin-copy
says . admin volume undelete plugin-copy
says ReadWriteMany field volumes.holdfast.io/plugin-copy .spec.accessModes
await says 'kind: PersistentVolumeClaim' admin operator pv plugin-copy
says trash admin volume delete plugin-copy --yes
await refuses NotFound system get volumes.holdfast.io/plugin-copy
says deleted admin volume purge plugin-copy --yes
says deleted admin snapshot delete "$claim@before-upgrade"

echo "== a viewer"
kubectl config view --flatten --minify > viewer
kubectl --kubeconfig viewer config set-credentials viewer --token "$(kubectl --namespace "$NAMESPACE" create token default)"
kubectl --kubeconfig viewer config set-context --current --user viewer
refuses 'you may not use' viewer status
system create rolebinding plugin-test --role holdfast-viewer --serviceaccount "$NAMESPACE:default"
await says "$claim" viewer volume list
for command in get history; do
    says hidden viewer policy $command "$claim"
    refuses '^0$' grep -c uploads <<< "$(cat out)"
done
for command in "scrub pause" "snapshot create no $claim" fsck "metadata backup no.meta" "quota list --in $claim"; do
    refuses 'a viewer may neither' viewer $command
done

echo "== tokens, at each operator pod"
token() { system create token "$1" --audience "${2:-holdfast.io/api}" "${@:3}"; }
# The certificate names no host.
http() { curl --silent --insecure --noproxy '*' --write-out ' %{http_code}' "https://127.0.0.1:$port$1" "${@:2}"; }
system create secret generic plugin-test
bound=$(token holdfast-admin "" --bound-object-kind Secret --bound-object-name plugin-test)
for pod in $(system get pods --selector app.kubernetes.io/component=operator --output name); do
    [ -z "${forwarder:-}" ] || kill "$forwarder"
    : > forwarded
    kubectl --namespace holdfast-system port-forward --address 127.0.0.1 "$pod" :7443 >> forwarded 2>&1 &
    forwarder=$!
    await grep -q Forwarding forwarded
    port=$(sed -En 's/Forwarding from 127.0.0.1:([0-9]+).*/\1/p' forwarded)
    says "$volume.* 200$" http /api/v1/sessions --oauth2-bearer "$bound"
done
says ' 200$' http /
for route in /api/v1/overview /status /backup; do says ' 401$' http $route; done
says ' 401$' http /api/v1/whoami --oauth2-bearer nonsense
says ' 401$' http /api/v1/whoami --oauth2-bearer "$(system create token holdfast-admin)"
says ' 401$' http /api/v1/whoami --oauth2-bearer "$(token holdfast-agent "holdfast.io/$(field clusters.holdfast.io/holdfast .status.clusterID)")"
says ' 403$' http /api/v1/whoami --oauth2-bearer "$(token holdfast-agent)"
says ' 403$' http /api/v1/admin --oauth2-bearer "$(token holdfast-viewer)" --data '{"type": "rebalance"}'
says ' 403$' http /api/v1/whoami --oauth2-bearer "$bound" --header 'Origin: https://elsewhere.example'
system delete secret plugin-test
await says ' 401$' http /api/v1/whoami --oauth2-bearer "$bound"

echo "== a command that waits outlasts the leader and the operator"
says . admin job limit 1MiB
kubectl --namespace "$NAMESPACE" exec db -- dd if=/dev/urandom of=/data/large bs=1M count=32 conv=fsync
says 'job [0-9]+' admin policy set "$claim" --redundancy replica:2
job=$(sed -En 's/^job ([0-9]+).*/\1/p' out)
says paused admin job pause "$job"
says . admin job limit none
timeout 200 kubectl holdfast job wait "$job" > waited 2>&1 &
waiter=$!
await grep -q paused waited
system delete pod "$(field clusters.holdfast.io/holdfast '.status.metadataReplicas[?(@.state=="leads")].pod')"
system delete pod --selector app.kubernetes.io/component=operator
await says . admin job resume "$job"
wait $waiter || true
says 'is done' cat waited
says '^replica:2$' field "volumes.holdfast.io/$volume" .spec.redundancy
says Running kubectl --namespace "$NAMESPACE" get pod db
says evicted admin session evict --yes "$(admin session list | grep -Eo "$volume/[0-9]+")"
