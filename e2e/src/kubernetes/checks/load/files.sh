# Verifies the files that earlier pods wrote, then keeps adding files and verifying old ones. It notes on the node's own disk how
# many are synced, and whether anything failed.
set -eu -o pipefail
trap 'echo "$HOSTNAME on $NODE: $BASH_COMMAND" >> /noted/failed' ERR
cd /data
touch sums
[ ! -s sums ] || md5sum -c sums > /dev/null
number=$(wc -l < sums)
echo "$NODE $number" >> starts
sync starts
exec 4>> "/noted/$POD_UID"
trap "exit 0" TERM
while :; do
  number=$((number + 1))
  # Too large to be stored inline in the metadata.
  head -c 16384 /dev/urandom > /tmp/next
  cat /tmp/next > "file-$number"
  sum=$(md5sum < /tmp/next)
  sync "file-$number"
  echo "${sum%% *}  file-$number" >> sums
  sync sums
  echo "$number" >&4
  touch /tmp/ready
  sed -n "$((RANDOM % number + 1))p" sums | md5sum -c > /dev/null
  sleep 0.5
done
