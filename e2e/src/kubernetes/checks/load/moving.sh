# Appends numbered lines to a file, after those that another pod has left, and notes on the node's own disk how many are synced. It ends
# the lines when it finds the file /data/stop.
set -eu
touch /data/lines
number=$(wc -l < /data/lines)
echo "$NODE $number" >> /data/starts
sync /data/starts
exec 3>> /data/lines 4>> "/noted/$POD_UID"
touch /tmp/ready
until [ -e /data/stop ]; do
  number=$((number + 1))
  echo "line $number" >&3
  sync /data/lines
  echo "$number" >&4
done
touch /tmp/stopped
trap "exit 0" TERM
sleep 1d &
wait
