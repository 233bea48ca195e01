# Writes blocks with checksums all over a file, and reads them back: through the page cache, and past it.
set -eu
until [ -d /test/tools ]; do sleep 0.1; done
round=0
until [ -e /test/stop ]; do
  round=$((round + 1))
  /test/tools/ld-linux* --library-path /test/tools /test/tools/fio --name=verify --directory=/data --size=32M --rw=randwrite --bsrange=4k-128k \
    --rate=16M --fsync=64 --direct=$((round % 2)) --randseed=$round --verify=crc32c --verify_fatal=1
  echo "$round $EPOCHREALTIME" >> /test/noted
done
