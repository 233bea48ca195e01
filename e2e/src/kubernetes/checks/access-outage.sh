# The steps of the check `access-outage`. It also has the functions of access.sh.

PODS='single shared-1 shared-2'

# The pods overwrite and verify a file until an error. /count has the number of rounds.
start_load() {
    local pod
    await has "$CLUSTER" .status.nodeAccess Enforce
    plain_claim single holdfast ReadWriteOnce
    plain_claim shared holdfast-shared ReadWriteMany
    user single single node1
    user shared-1 shared node1
    user shared-2 shared node2
    ready $PODS
    for pod in $PODS; do
        in_pod "$pod" 'cat > /load <<"EOF"
for i in $(seq 1000000); do
    head -c 65536 /dev/urandom > /block
    dd if=/block of=/data/$(hostname) bs=64k conv=fsync status=none
    dd if=/data/$(hostname) bs=64k iflag=direct status=none | cmp - /block
    echo $i > /count.new; mv /count.new /count; date +%s >> /times; sleep 0.2
done
EOF
echo 0 > /count; setsid sh -c "sh -e /load 2> /errors; touch /failed" > /dev/null 2>&1 &'
        await goes_on "$pod"
    done
}

goes_on() { in_pod "$1" 'before=$(cat /count); sleep 1; [ "$(cat /count)" -gt "$before" ]'; }
engine() { on_node "$1" pgrep --full '^[^ ]*holdfast engine '; }
has_other_engine() { local now; now=$(engine "$1") && [ "$now" != "$2" ]; }

# outage SECONDS: stops the operators and the API server, and kills each engine every 20 s.
outage() {
    local node old end
    system scale deployment/holdfast-operator --replicas=0
    system wait pod --selector app.kubernetes.io/component=operator --for=delete --timeout=2m
    trap 'kill -CONT "$(< /srv/kube-apiserver.pid)"; await system scale deployment/holdfast-operator --replicas=2' EXIT
    kill -STOP "$(< /srv/kube-apiserver.pid)"
    end=$((SECONDS + $1))
    while ((SECONDS < end)); do
        for node in node1 node2; do
            old=$(engine $node)
            on_node $node kill -KILL "$old"
            await has_other_engine $node "$old"
        done
        sleep 20
    done
}

# No round may have failed, or taken anywhere near as long as the outage.
verify() {
    local pod
    await system rollout status deployment/holdfast-operator --timeout=10s
    for pod in $PODS; do
        await in_pod "$pod" true
        in_pod "$pod" 'cat /errors >&2; test ! -e /failed'
        goes_on "$pod"
        in_pod "$pod" 'cat /times' | awk 'NR > 1 && $1 - last > 15 {print "a pause of", $1 - last, "s"; exit 1} {last = $1}' >&2
    done
    user later shared node3
    ready later
    await has_no_refusal
}
