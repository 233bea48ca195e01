# A cluster in the guest's memory: one metadata replica, two agents and a client. The functions find $HOLDFAST and $FSX.
cd /run
export HOLDFAST_TEST_TUNING=raft_log_bytes=16777216,arena_bytes=33554432

create() {
  "$HOLDFAST" cert create-ca ca
  for pair in metadata:metadata agent-1:agent agent-2:agent client:operator; do
    "$HOLDFAST" cert create "${pair%:*}.certs" --ca ca --role "${pair#*:}" --node "${pair%:*}"
  done
  mkdir /mnt/v
}

# start NAME [WRAPPER...] starts a process, and waits until it is ready.
start() {
  local name=$1 arguments
  shift
  case $name in
    metadata) arguments="metadata serve --listen 127.0.0.1:7400" ;;
    agent-*) arguments="agent --capacity 256MiB --listen 127.0.0.1:740${name#*-} --metadata 127.0.0.1:7400" ;;
    client) arguments="up --metadata 127.0.0.1:7400 --redundancy replica:2 --mount /mnt/v --metrics 127.0.0.1:7490" ;;
  esac
  : > "$name.out"
  setsid "$@" "$HOLDFAST" $arguments --data "$name" --certs "$name.certs" < /dev/null > "$name.out" 2>> "$name.log" &
  echo $! > "$name.pid"
  until grep -q '^ready' "$name.out"; do
    kill -0 $! || { tail "$name.log"; return 1; }
    sleep 1
  done
}

stop() {
  local pid
  pid=$(< "$1.pid")
  kill "$pid"
  # The guest's first process does not reap orphans.
  while grep -qs '^State:.[^Z]' "/proc/$pid/status"; do sleep 1; done
}

status() { "$HOLDFAST" status --data "$1" "${@:2}"; }

# Writes a file, and reads it back from the agents. Its requests use both connections of each link.
round_trip() {
  head -c 1M /dev/urandom > expected
  dd if=expected of=/mnt/v/file bs=1M conv=fsync,notrunc status=none
  dd if=/mnt/v/file bs=1M iflag=direct status=none | cmp - expected
}

# fsx SEED OPERATIONS
fsx() { "$FSX" -f fsx.toml -P /run -S "$1" -N "$2" /mnt/v/fsx; }

# Writes and syncs until the file `stop` exists. Prints a line after the first write, and at the end the longest one in ms.
timed_writes() {
  local longest=-1 began took
  until [[ -e stop ]]; do
    began=${EPOCHREALTIME/./}
    dd if=expected of=/mnt/v/timed bs=256K count=1 conv=fsync,notrunc status=none
    took=$(((${EPOCHREALTIME/./} - began) / 1000))
    ((longest >= 0)) || echo started
    longest=$((took > longest ? took : longest))
  done
  echo $longest
}
