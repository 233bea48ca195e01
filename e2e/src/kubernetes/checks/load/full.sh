# Writes the same data again and again, as fast as it can, and reads it back. Its log says how often.
set -eu
head -c 4194304 /dev/urandom > /test/data
round=0
until [ -e /test/stop ]; do
  round=$((round + 1))
  dd if=/test/data of="/data/$((round % 4))" bs=64k conv=fsync status=none
  cmp /test/data "/data/$((round % 4))"
  echo "$round"
done
