# The groups `ordered`, `standby` and `growth` of scripts/bench, which sources this file. docs/internals/benchmarks.md has the methods.
# shellcheck shell=bash
# shellcheck disable=SC2154 # the variables are those of scripts/bench

# Writes this many keys to the keyspace bench-interval. A load of gets writes all keys first.
fill() { load get interval --key-count "$1" --clients 256 --warm-up 0 --seconds 1; }

measure_ordered() {
  local plain
  load put sync
  plain=$(figure put)
  load put sync --rate 1000 --seconds 4 &
  sleep 3
  cluster starling keyspace alter bench-sync --ordered >/dev/null
  wait $!
  row "a keyspace becomes ordered at 1,000 puts/s: longest time without a success, ms" "$(figure longest success)"
  load put sync
  row "puts in an ordered keyspace, 64 clients: of the rate in an ordinary one" "$(ratio "$(figure put)" "$plain")"
}

# Runs `scripts/cluster` on a second cluster.
standby() { STARLING_CLUSTER_DIR=$work/standby cluster "$@"; }
new_standby() { standby clean >/dev/null; rm -rf "$work/backups"; standby up -n 1 >/dev/null; }

# Prints how long the promotion of this many keys takes, in seconds.
promotion_time() {
  local began
  new_cluster
  new_standby
  fill "$1"
  cluster starling backup create "$work/backups" --rate 100GiB >/dev/null
  cluster clean >/dev/null
  standby starling backup follow "$work/backups" --once >/dev/null
  began=$EPOCHREALTIME
  standby starling backup promote "$work/backups" >/dev/null
  seconds_since "$began"
}

measure_standby() {
  local address backing_up following oldest small
  new_standby
  address=$(<"$work/standby/node-1/address")
  fill 1000
  cluster starling backup create "$work/backups" >/dev/null
  standby starling backup follow "$work/backups" --once >/dev/null
  "$programs/starling" backup create "$work/backups" --follow --connect "$(of_nodes address | paste -sd, -)" \
    --tls "$STARLING_CLUSTER_DIR/tls" >/dev/null &
  backing_up=$!
  "$programs/starling" backup follow "$work/backups" --connect "$address" --tls "$work/standby/tls" >/dev/null &
  following=$!
  load put interval --rate 2000 --seconds 20 &
  oldest=$(for _ in $(seq 80); do curl -fsS "http://$address/metrics"; sleep 0.25; done |
    awk '/^starling_standby_age_seconds/ && most < $2 { most = $2 } END { print most }')
  wait $!
  kill $backing_up $following
  wait
  row "age of a standby at 2,000 puts/s: greatest, s" "$oldest"
  small=$(promotion_time $((keys / 10)))
  row "promotion of $((keys / 10)) keys: s" "$small"
  row "promotion of $keys keys: of that time" "$(ratio "$(promotion_time "$keys")" "$small")"
  standby clean >/dev/null
}

measure_growth() {
  local began writing
  fill "$keys"
  "$programs/starling-bench" load --connect "$(of_nodes address | paste -sd, -)" --tls "$STARLING_CLUSTER_DIR/tls" \
    --durability interval --rate 1000 --key-count "$keys" --seconds 3600 >/dev/null &
  writing=$!
  began=$EPOCHREALTIME
  cluster starling keyspace grow bench-interval --partitions 64 --via "$work/scratch" --json >"$work/grown"
  row "growth of $keys keys from 16 to 64 partitions, at 1,000 puts/s: s" "$(seconds_since "$began")"
  row "that growth: stop of the writes, ms" "$(sed -nE 's/.*"writes_paused_ms": ?([0-9]+).*/\1/p' "$work/grown")"
  kill $writing
  wait
}
