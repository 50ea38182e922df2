# The group `size` of scripts/bench, which sources this file: the life of a cluster whose data is far larger than its memory.
# A failed request or a wrong count of keys ends the script. docs/internals/benchmarks.md has the method.
# shellcheck shell=bash
# shellcheck disable=SC2154 # the variables are those of scripts/bench

size_value_bytes=400
size_keyspace=bench-interval
size_settings=(node.memory_bytes=512MiB storage.changes_bytes_max=1GiB storage.changes_keep_previous=false)

# Records a row and prints it right away, because a round takes long.
size_row() { row "size, $1" "$2"; echo "$1: $2" >&2; }

size_fail() {
  local logs
  logs=$(mktemp -d "${TMPDIR:-/tmp}/starling-size-logs.XXXXXX")
  (cd "$STARLING_CLUSTER_DIR" && cp --parents node-*/log "$logs")
  die "$1: the logs are in $logs"
}

size_load() { # workload, arguments of `load`
  load "$1" interval --key-count "$size_keys" --filled "$size_keys" --value-size $size_value_bytes --seed "$RANDOM" "${@:2}"
  [ -s "$work/report" ] || size_fail "requests have failed"
}

# Makes the next reads of the nodes miss the page cache.
size_evict() {
  sync --file-system "$work"
  # A merge may remove a file meanwhile.
  find "$STARLING_CLUSTER_DIR"/node-*/data -type f -size +1M -exec dd if={} iflag=nocache count=0 status=none \; 2>/dev/null || true
}

# The sum of a node's metrics whose lines match a pattern.
size_metric() { # node, pattern
  curl -fsS "http://$(cat "$STARLING_CLUSTER_DIR/node-$1/address")/metrics" | awk -v pattern="^$2" '$0 ~ pattern { sum += $2 } END { printf "%.0f\n", sum }'
}

# The MiB that a node has read to start, and to compare its data with that of the others since then.
size_read_mib() { echo $(($(size_metric "$1" 'starling_disk_read_bytes_total.*"(start|compare)"') >> 20)); }

# Appends the peak memory and the disk of each node in MiB to $work/sizes, once a second.
size_watch() {
  local node
  while sleep 1; do
    for node in "$STARLING_CLUSTER_DIR"/node-*; do
      # The node may be restarting.
      echo "$(awk '/^VmHWM/ { print $2 / 1024 }' "/proc/$(cut -d ' ' -f 1 "$node/pid")/status" || echo 0)" \
        "$(du -sm "$node/data/storage/tables" | cut -f 1)" "$(du -sm "$node/data" | cut -f 1)"
    done 2>/dev/null | awk 'NF == 3' >>"$work/sizes" || true
  done
}
size_peak() { awk -v column="$1" 'most < $column { most = $column } END { print most }' "$work/sizes"; }

# Runs a command beside 1,000 gets and puts a second, and adds rows for its duration and their worst p99.
size_beside_load() { # title, command
  local began=$SECONDS loader
  rm -f "$work/ended" "$work/p99"
  while [ ! -e "$work/ended" ]; do
    size_load mixed --rate 1000 --seconds 5
    figure get p99 >>"$work/p99"
    figure put p99 >>"$work/p99"
  done &
  loader=$!
  "${@:2}" >/dev/null || size_fail "the $1 has failed"
  size_row "$1: s" $((SECONDS - began))
  touch "$work/ended"
  wait $loader
  size_row "$1: worst p99 of 5 s, ms" "$(sort -g "$work/p99" | tail -1)"
}

# The dead node's data is removed, to leave its space to the new one.
size_replace() { cluster kill 3 && rm -r "$STARLING_CLUSTER_DIR/node-3/data" && cluster replace 3; }

# The number of keys, and a checksum of the last thousand with their values.
size_contents() {
  cluster starling scan -k $size_keyspace --keys | wc -l
  cluster starling scan -k $size_keyspace --json "$(printf %013d $(((size_keys - 1) / 1000)))" | cksum
}

size_writes_and_reads() {
  local began=$SECONDS filling
  # The generator writes all missing keys first. Its second of gets is incidental.
  size_load get --filled 0 --clients 512 --seconds 1
  filling=$((SECONDS - began))
  size_row "new keys, 512 clients: per second" $((size_keys / filling))
  size_evict
  size_load put --clients 512 --seconds $((filling / 3 + 1))
  size_row "overwrites, 512 clients: per second" "$(figure put)"
  size_row "overwrites, 512 clients: p99, ms" "$(figure put p99)"
  size_evict
  size_load get --warm-up 0
  size_row "gets that miss the page cache, 64 clients: per second" "$(figure get)"
  size_row "gets that miss the page cache, 64 clients: p99, ms" "$(figure get p99)"
}

# Freezes a node under full load. It must recover although the load goes on.
size_freeze() {
  local loader pid began
  size_load put --clients 512 --seconds 70 &
  loader=$!
  pid=$(cut -d ' ' -f 1 "$STARLING_CLUSTER_DIR/node-3/pid")
  sleep 2
  kill -STOP "$pid"
  sleep 8
  kill -CONT "$pid"
  began=$SECONDS
  until sleep 1 && (($(size_metric 1 starling_hints_pending) + $(size_metric 2 starling_hints_pending) + $(size_metric 3 starling_disk_stalled) == 0)); do
    kill -0 $loader 2>/dev/null || size_fail "a frozen node has not recovered under load"
  done
  size_row "recovery of a node that was frozen for 8 s, beside 512 clients: s" $((SECONDS - began))
  wait $loader
}

size_deletes() { # how many
  local began=$SECONDS
  # The generator deletes that many keys first.
  size_load get --deleted "$1" --clients 512 --seconds 1
  size_row "deletes, 512 clients: per second" $(($1 / (SECONDS - began)))
  began=${EPOCHREALTIME/./}
  cluster starling scan -k $size_keyspace --keys -n 1 >/dev/null
  size_row "scan for the first key after the deleted ones: ms" $(((${EPOCHREALTIME/./} - began) / 1000))
}

size_backup_and_restore() { # the number of keys that are left
  local began contents
  contents=$(size_contents)
  [ "${contents%%$'\n'*}" = "$1" ] || size_fail "a scan has found ${contents%%$'\n'*} of $1 keys"
  began=$SECONDS
  cluster starling backup create "$work/backup" --rate 100GiB >/dev/null || size_fail "the backup has failed"
  size_row "backup: s" $((SECONDS - began))
  new_cluster
  began=$SECONDS
  cluster starling backup restore "$work/backup" >/dev/null || size_fail "the restore has failed"
  size_row "restore: s" $((SECONDS - began))
  [ "$(size_contents)" = "$contents" ] || size_fail "the restored keys differ"
  rm -r "$work/backup"
}

measure_size() {
  local watcher deleted=$((size_keys / 10)) live_mib=$((size_keys * (16 + size_value_bytes) >> 20))
  local -x STARLING_NODE_ARGS="${size_settings[*]/#/--set } ${STARLING_NODE_ARGS:-}"
  new_cluster
  : >"$work/sizes"
  size_watch &
  watcher=$!
  size_writes_and_reads
  size_freeze
  size_beside_load "rolling restart" cluster roll
  size_row "read by a node to start and to compare, MiB" "$(size_read_mib 1)"
  size_beside_load "replacement of a dead node" size_replace
  size_deletes $deleted
  size_backup_and_restore $((size_keys - deleted))
  kill $watcher
  size_row "peak memory of a node, MiB" "$(size_peak 1)"
  size_row "peak of a node's tables, times the live data" "$(ratio "$(size_peak 2)" $live_mib)"
  size_row "peak of a node's disk, MiB" "$(size_peak 3)"
}
