# Random reads, writes, maps, truncates, holes and copies of one file after the other, compared with a copy in memory.
set -eu
until [ -d /test/tools ]; do sleep 0.1; done
seed=0
until [ -e /test/stop ]; do
  seed=$((seed + 1))
  /test/tools/ld-linux* --library-path /test/tools /test/tools/fsx -f /test/fsx.toml -P /test -N 250 -S $seed "/data/seed-$seed"
  rm "/data/seed-$seed"
  echo "$seed $EPOCHREALTIME" >> /test/noted
done
