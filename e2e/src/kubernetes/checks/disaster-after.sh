# The steps of the check `disaster-after`. Each takes the number of claims.

has_restored_once() {
    (($(count volumes.holdfast.io) == $1 && $(kubectl get pvc --all-namespaces --no-headers | grep -c '^e2e-.* Bound ') == $1))
}

# Kills the command as soon as it has created a Volume.
restore_and_kill() {
    local pid deadline=$((SECONDS + 240))
    [[ $(kubectl holdfast backup restore-all --dry-run) == *"$1 claims: $1 to restore"* ]]
    refused "$1 without a backup" kubectl holdfast backup restore-all --at 2020-01-01T00:00Z
    (($(count volumes.holdfast.io) == 0))
    refused "not found" kubectl get namespace "${TEAMS[0]}"
    kubectl-holdfast backup restore-all > killed.log 2>&1 &
    pid=$!
    until (($(count volumes.holdfast.io) > 0)); do ((SECONDS < deadline)); done
    kill -9 "$pid"
    if wait "$pid"; then
        echo "void: the command had ended" >&2
        return 1
    fi
    echo "the command was killed after $(count volumes.holdfast.io) Volumes"
}

restore_again() {
    [[ $(kubectl holdfast backup restore-all "${TEAMS[@]}") == *"$1 claims: $1 restored"* ]]
    has_restored_once "$1"
}

# The restored claims get plans from their class, so their own backups become the latest.
restore_after_new_backups() {
    await has_plans "$1"
    back_up
    restore_again "$1"
}
