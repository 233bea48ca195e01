# Appends numbered lines to a file that stays open, and notes each outside, with the time, once it is synced.
set -eu
exec 3>> /data/lines
number=0
until [ -e /test/stop ]; do
  number=$((number + 1))
  echo "line $number" >&3
  sync /data/lines
  echo "$number $EPOCHREALTIME" >> /test/noted
done
