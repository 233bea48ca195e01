# The guest's part of the cluster, an agent and a client, and the tests on them.
# It needs $HOLDFAST, $FSX, $CERTS, $METADATA and the guest's $ADDRESS. Starting a program is slow here, so it polls little.
set -o pipefail
cd /run
export HOLDFAST_TEST_TUNING=arena_bytes=33554432

LIBRARY=/usr/lib/x86_64-linux-gnu/librdmacm.so.1
WITHOUT_MEMORY="prlimit --memlock=0:0 setpriv --bounding-set=-ipc_lock --inh-caps=-ipc_lock"

fail() {
  echo "$*"
  grep -s '^holdfast_r[pd]' metrics || true
  tail -n 20 ./*.log
  exit 1
}

# start NAME [WRAPPER...] starts a process in place of the running one, and waits until it is ready.
start() {
  local name=$1 arguments
  shift
  stop "$name"
  case $name in
    agent) arguments="agent --allow-volatile --capacity 256MiB --listen $ADDRESS:7401" ;;
    client) arguments="up --redundancy replica:1 --mount /mnt/v --metrics 127.0.0.1:7490" ;;
  esac
  : > "$name.out"
  setsid "$@" "$HOLDFAST" $arguments --metadata "$METADATA" --data "$name" --certs "$CERTS/$name" \
    < /dev/null > "$name.out" 2>> "$name.log" &
  echo $! > "$name.pid"
  until [[ $(< "$name.out") == ready* ]]; do
    kill -0 $! || fail "the $name did not start"
    sleep 1
  done
}

stop() {
  [[ -e $1.pid ]] || return 0
  local pid
  pid=$(< "$1.pid")
  rm "$1.pid"
  kill "$pid"
  while grep -qs '^State:.[^Z]' "/proc/$pid/status"; do sleep 1; done
}

scrape() { busybox wget -qO metrics http://127.0.0.1:7490/metrics; }

# A metric of the last scrape.
value() { grep -F "holdfast_$1 " metrics | grep -v '^#' | cut -d ' ' -f 2; }
sent() { value "rpc_sent_bytes_total{transport=\"$1\"}"; }
received() { value "rpc_received_bytes_total{transport=\"$1\"}"; }

write() { dd if=expected of="/mnt/v/$1" bs=128K conv=fsync,notrunc status=none; }

# until_link TRANSPORT REASON writes until that describes the client's link to the agent. A retry can take a minute.
until_link() {
  local deadline=$((SECONDS + 120))
  while true; do
    write file
    scrape
    grep -qF "holdfast_rpc_links{peer_role=\"agent\",peer=\"guest\",transport=\"$1\",reason=\"$2\"} 1" metrics && break
    ((SECONDS < deadline)) || fail "the link never had the transport $1 with the reason '$2'"
    sleep 1
  done
  cmp /mnt/v/file expected
}

# status_shows PATTERN [FLAG]
status_shows() {
  write file
  "$HOLDFAST" status --data client "${@:2}" > status
  grep -qE "$1" status || fail "the status lacks '$1': $(< status)"
}

fsx() { "$FSX" -f fsx.toml -P /run -S "$1" -N "$2" /mnt/v/fsx; }

# No process is told about RDMA. The metadata service has none.
detection() {
  mkdir /mnt/v
  head -c 128K /dev/urandom > expected
  start agent
  start client
  until_link rdma ''
  status_shows '^agent +rdma +- +guest'
  grep -qE '^metadata +tcp +peer ' status || fail "the link to the metadata service is wrong: $(< status)"
}

# under_fsx SEED OPERATIONS
under_fsx() {
  local before sum
  until_link rdma ''
  before=$(sent rdma)
  fsx "$1" "$2"
  sync /mnt/v/fsx
  scrape
  echo "seed $1: $2 operations of fsx sent $(($(sent rdma) - before)) bytes over RDMA"
  (($(sent rdma) > before + (1 << 20))) || fail "RDMA did not carry the load"

  # A new client has no cache, so it reads from the agent.
  sum=$(md5sum /mnt/v/fsx)
  start client
  until_link rdma ''
  before=$(received rdma)
  [[ $(md5sum /mnt/v/fsx) == "$sum" ]] || fail "a new client reads other data"
  scrape
  echo "reading the file again received $(($(received rdma) - before)) bytes over RDMA"
  (($(received rdma) > before + 4096)) || fail "RDMA did not carry the reads"
}

# timed_writes COUNT writes until the file `stop` exists, at most so often. It prints the longest duration, in ms.
timed_writes() {
  local longest=0 began took count
  for ((count = 0; count < $1; count++)); do
    [[ ! -e stop ]] || break
    began=${EPOCHREALTIME/./}
    write timed || return
    took=$(((${EPOCHREALTIME/./} - began) / 1000))
    longest=$((took > longest ? took : longest))
  done
  echo $longest
}

# device_removed DEVICE SEED
device_removed() {
  local seed=$2 fsx usual longest fallbacks
  rm -f stop
  trap "touch stop" EXIT
  until_link rdma ''
  (until [[ -e stop ]]; do echo "seed $seed"; fsx $((seed++)) 50; done) &> fsx.log &
  fsx=$!
  usual=$(timed_writes 5)
  until_link rdma ''
  fallbacks=$(value rdma_fallbacks_total)
  timed_writes 100000 > longest &
  longest=$!
  # The device stops at once, but the command waits for librdmacm, which keeps its last device open.
  setsid rdma link delete "$1" < /dev/null &> removal.log &
  until_link tcp no-device
  touch stop
  wait $longest || fail "a write failed"
  wait $fsx || fail "fsx failed"
  scrape
  (($(value rdma_fallbacks_total) > fallbacks)) || fail "no connection fell back"
  (($(value rdma_locked_bytes) == 0)) || fail "buffers are still locked"
  echo "$(($(value rdma_fallbacks_total) - fallbacks)) connections fell back under $(grep -c A-OK fsx.log) runs of fsx;" \
    "the longest synced write took $usual ms before the removal, and $(< longest) ms across it"
}

no_libraries() {
  mv $LIBRARY $LIBRARY.away
  trap "mv $LIBRARY.away $LIBRARY" EXIT
  start client
  until_link tcp no-libraries
}

no_memory() {
  start client $WITHOUT_MEMORY
  until_link tcp no-memory
}

agent_without_memory() {
  stop client
  start agent $WITHOUT_MEMORY
  start client
  until_link tcp peer
  status_shows 'the peer cannot lock memory' --json
}

turned_off() {
  start client env HOLDFAST_RDMA=off
  until_link tcp off
}
