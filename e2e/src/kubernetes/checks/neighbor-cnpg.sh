# The steps of the check `neighbor-cnpg`. The database `db` is that of the manual.

cluster() { apps get "clusters.postgresql.cnpg.io/$1" --output "jsonpath={$2}"; }
primary() { cluster "$1" .status.currentPrimary; }
node_of_primary() { apps get pod "$(primary db)" --output 'jsonpath={.spec.nodeName}'; }
sql() { apps exec "$1" --container postgres -- psql --dbname app --no-align --tuples-only --command "$2"; }
digest() { sql "$1" 'SELECT count(*), md5(string_agg(text, NULL ORDER BY id)) FROM items'; }
commits() { apps logs writer | grep --count '^committed ' || true; }
has_commits() { (($(commits) >= $1)); }

# Answers DNS queries for Services, by which the members find their primary.
serve_names() {
    trap 'trap - TERM; kill 0' TERM
    mkdir -p hosts
    /usr/sbin/dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts --local=/#/ \
        --bind-interfaces --listen-address="$api" --hostsdir="$PWD/hosts" &
    apps get services --watch --output 'jsonpath={.spec.clusterIP} {.metadata.name}{"\n"}' |
        while read -r address name; do
            echo "$address $name.$NAMESPACE.svc.cluster.local" > "hosts/$name"
        done &
    wait
}

# install IMAGE: installs the operator, with this image as its default for PostgreSQL.
install() {
    echo "$1" > image
    start dns bash -c '. ./steps.sh; serve_names'
    kubectl create namespace cnpg-system
    kubectl --namespace cnpg-system create configmap cnpg-controller-manager-config --from-literal "POSTGRES_IMAGE_NAME=$1"
    manifest | kubectl apply --server-side --filename -
    kubectl --namespace cnpg-system rollout status deployment --timeout=4m
    # Its webhook answers a little later.
    cat > probe.yaml <<EOF
apiVersion: postgresql.cnpg.io/v1
kind: Cluster
metadata: {name: probe}
spec: {instances: 1, storage: {size: 1Gi}}
EOF
    await apps create --dry-run=server --filename probe.yaml
}

create() {
    manual 'Create a database'
    sql "$(primary db)" "CREATE TABLE items AS SELECT id, repeat(md5(id::text), 8) AS text FROM generate_series(1, 50000) id;
        CREATE TABLE commits (id int PRIMARY KEY); GRANT ALL ON commits TO app"
    digest "$(primary db)" > digest
    for pod in db-{1..3}; do await has_digest "$pod"; done
}

has_digest() { digest "$1" | cmp --silent - digest; }

back_up() {
    manual 'Take a snapshot'
    # The recovered database must not have this.
    sql "$(primary db)" 'DELETE FROM items WHERE id % 10 = 0'
}

recover() {
    manual 'Recover from a snapshot'
    has_digest "$(primary recovered)"
    result "the recovered database has the $(cut -d '|' -f 1 digest) rows of the snapshot, with the same digest"
    apps delete clusters.postgresql.cnpg.io/recovered
    digest "$(primary db)" > digest
}

# Starts a client that commits one row after the other. It and the operator avoid the node that will lose power.
start_writer() {
    local node
    node=$(node_of_primary)
    primary db > old-primary
    # A cordon would make the operator move the primary.
    kubectl taint node "$node" holdfast.test/avoid:NoSchedule
    kubectl --namespace cnpg-system delete pods --field-selector "spec.nodeName=$node"
    apps apply --filename - <<EOF
apiVersion: v1
kind: Pod
metadata: {name: writer}
spec:
  terminationGracePeriodSeconds: 1
  securityContext: {runAsUser: 26}
  containers:
    - name: writer
      image: $(< image)
      env: [{name: PGPASSWORD, valueFrom: {secretKeyRef: {name: db-app, key: password}}}]
      command:
        - sh
        - -c
        - for id in \$(seq 100000); do
            timeout 5 psql -q -h db-rw -U app -c "INSERT INTO commits VALUES (\$id)" && echo committed \$id; sleep 0.3;
          done
EOF
    apps wait pod/writer --for=condition=Ready --timeout=4m
    kubectl --namespace cnpg-system rollout status deployment --timeout=4m
    kubectl taint node "$node" holdfast.test/avoid:NoSchedule-
    await apps wait clusters.postgresql.cnpg.io/db --for='jsonpath={.status.readyInstances}=3' --timeout=1s
    await has_commits 20
}

has_new_primary() { [ "$(primary db)" != "$(< old-primary)" ]; }

# has_all POD: whether it has every row of the file `acknowledged`.
has_all() { sql "$1" 'SELECT id FROM commits' | sort > found && [ -z "$(comm -23 acknowledged found)" ]; }

fails_over() {
    local began=$SECONDS
    await has_new_primary
    await has_commits $(($(commits) + 1))
    result "commits resumed on $(primary db) after $((SECONDS - began)) s"
    await has_commits $(($(commits) + 10))
    apps logs writer | sed -n 's/^committed //p' | sort > acknowledged
    apps delete pod writer
    has_all "$(primary db)"
    has_digest "$(primary db)"
    result "it has all $(wc -l < acknowledged) acknowledged commits"
}

# The old primary becomes a standby, on the volume that lost power.
rejoins() {
    local old
    old=$(< old-primary)
    await has_all "$old"
    [ "$(sql "$old" 'SELECT pg_is_in_recovery()')" = t ]
    has_digest "$old"
}

clean_up() {
    delete_claims apps delete clusters.postgresql.cnpg.io,backups.postgresql.cnpg.io,volumesnapshots --all
    await has_no_snapshots
    manifest | kubectl delete --filename -
}
