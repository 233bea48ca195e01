# The steps of the check `replication`. The lab is the site east.

west() { holdfast "$@" --data west/metadata; }
serve() { start "$1" holdfast "${@:2}" --data "west/$1"; await grep ^ready "$1.log"; }
start_replicator() { serve replicator replicator --join token --key-file keys; }
mount_west() { mkdir -p mnt; serve mount up --join token --key-file keys --mount "$1=$PWD/mnt" "${@:2}"; }
in_state() { "${@:2}" replication status shop --json | grep "\"state\": *\"$1\""; }
has_event() { system get events --field-selector "involvedObject.name=$1,reason=$2" --output name | grep .; }

connect() {
    mkdir west
    (umask 077; echo "1:$(openssl rand -base64 32)" > keys)
    serve metadata metadata serve --init --listen "$api:7400"
    west token create --role agent,client,replicator > token
    serve agent agent --join token
    start_replicator
    west site export > west.json
    claim data ReadWriteOnce
    helm() { command helm "$@" --set cluster.replicator.keySecret=e2e-keys; }
    balance holdfast-replicator 198.51.100.4
    manual "Connect the sites" '[12]'
    west site add east east.json
    manual "Connect the sites" 3
}

replicate() {
    pod data
    seq 500000 > sample
    in_pod data 'seq 500000 > /tmp/sample; cp /tmp/sample /data/sample'
    west volume create data --size 1GiB --encryption aes-256-gcm
    west replication create shop data --site east --role secondary --rpo 1m
    manual "Replicate claims"
}

# Neither a deleted resource nor a deleted replicator ends the replication.
keep_state() {
    system delete hfr/shop pod/holdfast-replicator-0
    await in_state paused kubectl holdfast
    manual "Replicate claims"
    kubectl holdfast replication set shop --rpo 2m
    has hfr/shop .spec.rpo 120s
    kubectl holdfast replication sync shop
}

fail_over() {
    in_pod data 'echo east > /data/last'
    apps delete pod data
    manual "Fail over as planned" 1
    west replication promote shop
    mount_west data
    cmp sample mnt/sample
    grep east mnt/last
    echo west > mnt/last
    stop mount
    west replication sync shop
}

lose_primary() {
    stop replicator
    manual "Fail over after a disaster"
    pod data
    in_pod data 'grep west /data/last'
    start_replicator
    await in_state split-brain west
    await has_event shop SplitBrain
    west replication resync shop
    await has_reason hfr/shop Working
    kubectl holdfast replication sync shop
}

# The other site is promoted by force while this one keeps writing.
return_as_primary() {
    west replication promote shop --force
    in_pod data 'echo diverged > /data/last'
    apps delete pod data
    await has_reason hfr/shop SplitBrain
    manual "Resync the old primary"
    kubectl holdfast snapshot list | grep diverged-
    await in_state idle west
    west replication demote shop
    manual "Fail over as planned" 2
    pod data
    in_pod data 'grep west /data/last; seq 500000 | cmp - /data/sample'
}

conflict() {
    claim home ReadWriteMany
    pod home
    in_pod home 'echo east > /data/notes'
    west volume create home --size 1GiB --encryption aes-256-gcm
    mount_west home --shared
    echo west > mnt/notes
    west replication create home home --site east --role member --rpo 30s
    system apply --filename - <<EOF
{apiVersion: holdfast.io/v1alpha1, kind: Replication, metadata: {name: home},
 spec: {site: west, role: Arbiter, rpo: 30s, volumes: [{namespace: $NAMESPACE, claim: home}]}}
EOF
    await has_reason hfr/home ClaimNotAllowed
    await refused ClaimNotAllowed kubectl holdfast doctor --check replication
    apps label pvc home replication.holdfast.io/home=allow
    await has_event home Conflict
    has hfr/home .status.conflicts 1
    kubectl holdfast replication delete home --yes
}

clean_up() {
    manual "End a replication"
    [ -z "$(system get hfr,hfsite --output name)" ]
    helm upgrade holdfast charts/holdfast -n holdfast-system --reuse-values --set cluster.replicator.enabled=false
    system wait service/holdfast-replicator pod/holdfast-replicator-0 --for=delete --timeout=2m
}
