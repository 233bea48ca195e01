# The functions that the checks `neighbor-*` share.

# result TEXT: a line for the check's output.
result() { echo "result: $*"; }

# Prints an operator's own manifest as the lab needs it: there is no registry, and a tenth of a core is too little.
manifest() {
    sed '/^kind: Deployment$/,/^---$/ {s/imagePullPolicy: Always/imagePullPolicy: Never/; /^ *cpu: /d}' operator.yaml
}

# Deletes all claims of the namespace, and waits until their volumes are gone. The arguments are the command that does it.
delete_claims() {
    local volumes
    volumes=$(apps get pvc --output 'jsonpath={range .items[*]}pv/{.spec.volumeName} {end}')
    "$@"
    kubectl wait --for=delete $volumes --timeout=4m
}

has_no_snapshots() { [ -z "$(system get snapshots.holdfast.io --output name)" ]; }
