# The steps of the check `block-cycles`. It also has the functions of block.sh. Each round stages and unstages five claims on node1.

CLAIMS=(a b c d e)

create_claims() {
    for name in a b c; do disk $name ReadWriteOnce; done
    for name in d e; do disk $name ReadWriteMany; done
    for name in "${CLAIMS[@]}"; do head -c 4194304 /dev/zero | md5sum > "$name.sum"; done
}

# kill_driver_when COMPARISON COUNT: kills the driver as soon as the number of staged volumes compares so.
kill_driver_when() {
    local pid deadline=$((SECONDS + 240)) -
    pid=$(pids csi node1)
    set +x
    until test "$(staged node1)" "$1" "$2"; do
        ((SECONDS < deadline))
        sleep 0.01
    done
    on_node node1 kill -KILL $pid
    replace node1 csi
}

# round NUMBER: kills the driver once while it stages, and once while it unstages, each time at another point.
round() {
    for name in "${CLAIMS[@]}"; do device_pod "$name" "$name" node1; done | apps apply --filename - &
    kill_driver_when -gt $(($1 % 5))
    wait $!
    ready "${CLAIMS[@]}"
    [ "$(staged node1)" = 5 ]
    # Each pod has the driver's device, and kubelet's on top. The search for leftovers must see both.
    [ "$(new_loop_devices | wc -l)" -ge 10 ]
    for name in "${CLAIMS[@]}"; do
        holds "$name" "$(< "$name.sum")"
        scribble "$name" > "$name.sum"
    done
    detach "${CLAIMS[@]}" &
    kill_driver_when -le $((4 - $1 % 4))
    wait $!
    await is_clean
}
