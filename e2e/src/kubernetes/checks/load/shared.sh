# Appends numbered lines to a log that others append to as well, replaces a file of its own, and reads theirs, until it finds
# /test/stop. Whatever fails ends it.
set -eu
exec 3>> /data/log
number=0
until [ -e /test/stop ]; do
  number=$((number + 1))
  echo "$HOSTNAME $number" >&3
  echo "$number" > "/data/.$HOSTNAME"
  mv "/data/.$HOSTNAME" "/data/at-$HOSTNAME"
  for other in /data/at-*; do
    read -r seen < "$other"
    [ "$seen" -gt 0 ]
  done
  echo "$number" >> /test/rounds
done
touch /test/stopped
exec sleep 1d
