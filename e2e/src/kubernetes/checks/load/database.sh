# Commits numbered rows to an SQLite database, after those that another pod has left, and notes on the node's own disk how many are
# committed. A damaged database ends it.
set -eu
# SQLite commits by removing its journal, and syncs that removal only with EXTRA.
sql() { sqlite3 -batch -bail -cmd '.timeout 60000' /data/db "pragma synchronous = extra; $1"; }
[ "$(sql 'pragma integrity_check')" = ok ]
sql 'create table if not exists t (n integer primary key, at text)'
number=$(sql 'select count(*) from t')
echo "$NODE $number" >> /data/starts
sync /data/starts
exec 4>> "/noted/$POD_UID"
touch /tmp/ready
trap "exit 0" TERM
while :; do
  number=$((number + 1))
  sql "insert into t values ($number, datetime())"
  echo "$number" >&4
done
