#!/bin/bash
# The helper that mount(8) calls as `mount.fuse.holdfast holdfast:VOLUME DIRECTORY -o OPTIONS`.
#
# Each volume has its own `holdfast up`, which ends at the unmount. So nothing stays cached from one mount to the next.
set -eu
volume=${1#holdfast:} directory=$2 options=${*: -1}

if [[ ,$options, != *,remount,* ]]; then
    if mounted=$(findmnt --first-only --noheadings --output TARGET --source "$1"); then
        mount --bind "$mounted" "$directory"
    else
        # The lock waits for the process of the previous mount.
        read -ra flags </run/flags
        exec 3< <(cd / && exec flock --close --wait 60 "/run/$volume.lock" \
            /holdfast up --data "/output/$volume" --mount "$volume=$directory" "${flags[@]}" </dev/null 2>>/output/up.log)
        grep --quiet ^ready <&3 || { echo "holdfast up did not start; see up.log" >&2; exit 32; }
    fi
    [ "$options" != rw ] || exit 0
fi
exec mount --internal-only -o "remount,$options" "$directory"
