# The steps of the check `disaster-before`.

# create_claims COUNT: the namespaces have claims of the same names.
create_claims() {
    local team number
    for team in "${TEAMS[@]}"; do kubectl create namespace "$team"; done
    for ((number = 0; number < $1; number++)); do
        cat <<EOF
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data-$((number / 3)), namespace: ${TEAMS[number % 3]}}
spec: {storageClassName: e2e-backed-up, accessModes: [ReadWriteOnce], resources: {requests: {storage: 64Mi}}}
EOF
    done | kubectl apply --filename -
    start_pods
    await has_plans "$1"
}

fill_claims() {
    local team
    for team in "${TEAMS[@]}"; do
        in_team "$team" 'for claim in /data/*; do
            cd $claim; echo $claim > name; chown 7 name; chmod 640 name; ln -s name link; mkdir dir
            head -c 1500000 /dev/urandom > dir/large; sync name dir/large dir .
        done'
    done
}
