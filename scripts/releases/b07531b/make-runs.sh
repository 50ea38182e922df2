#!/usr/bin/env bash
# How runs.tar.gz and runs.txt were made, with the program of b07531b (STARLING_BIN). Copy it for a new release.
#   make-runs.sh FOLDER
# storage/logs gets records when the state file is written while a partition has more than 4,096 places, or as many
# pending events: see "Runs" in storage/FORMAT.md.
# shellcheck source-path=SCRIPTDIR source-path=SCRIPTDIR/..
. "$(dirname "$0")/../data.sh"
out=$(realpath "${1:?name a folder for the data}")
# Every flush of a memtable writes the state file.
STARLING_NODE_ARGS="--set storage.memtable_bytes=65536"
"$CLUSTER" up >/dev/null
# Over HTTP, because `import` needs a majority at any level.
fill() { # keyspace, level
  local batch
  for batch in {0..49}; do
    jq -nc --argjson from $((batch * 100)) '{operations: [range($from; $from + 100) | {action: "put", key: "\(. % 1000)", payload: "v\(.)"}]}' |
      curl -fsS -H 'Content-Type: application/json' -d @- "http://$(address 1)/v1/keyspaces/$1/batch?level=$2" >/dev/null
  done
}

for name in long pending; do starling keyspace create $name --partitions 1 >/dev/null; done
fill long all
starling status --wait-changes --wait-hints >/dev/null
{ digest_values long; digest_log long; } >"$out/runs.txt"

# Without a majority, no event gets a place in the log.
for n in 2 3; do "$CLUSTER" kill $n; done
starling status --wait-dead 2 >/dev/null
fill pending one
{
  digest_values pending --level one
  starling --json changes --node 1 -k pending | jq -c 'select(.key)' | fields "key, $version" | digest "events of pending"
} >>"$out/runs.txt"
"$CLUSTER" kill 1

for n in 1 2 3; do
  echo "runs of node $n:"
  "$STARLING_BIN" storage dump logs --data-dir "$home/node-$n/data" | cut -c1-100
done
pack "$out/runs.tar.gz"
