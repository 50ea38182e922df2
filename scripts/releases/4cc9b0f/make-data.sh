#!/usr/bin/env bash
# How cluster.tar.gz and expected/ were made, with the program (STARLING_BIN) and scripts/cluster (CLUSTER) of 4cc9b0f.
#   make-data.sh FOLDER
# shellcheck source-path=SCRIPTDIR source-path=SCRIPTDIR/..
. "$(dirname "$0")/../data.sh"
out=$(realpath "${1:?name a folder for the data}")
STARLING_NODE_ARGS="--set storage.memtable_bytes=65536"
"$CLUSTER" up >/dev/null
starling keyspace create orders
starling keyspace create limited --history-versions 3 --durability interval
printf '\x00\xff\xfe\n\x80binary' >"$work/binary"
for name in orders limited default; do
  for n in 1 2 3 4 5; do starling put -k $name versions "v$n"; done
  for key in deleted reborn; do starling put -k $name $key first; starling delete -k $name $key; done
  starling put -k $name reborn second
  starling put -k $name binary --file "$work/binary"
  starling put -k $name empty ''
  starling put -k $name number 1.10
  starling put -k $name quoted '"text"'
  starling put -k $name spaced '{ "big": 12345678901234567890123, "price": 1.10 }'
  starling put -k $name lookalike '{"base64":"AA=="}'
  starling put -k $name 'schlüssel 鍵' $'two\nlines'
  seq 400 | jq -c '{id: "row/\(. % 300)", n: ., text: ("filler \(.) " * 12)}' | starling import -k $name --key id --format jsonl -
done >/dev/null
sleep 2
# From here on, events are only in the write-ahead log, and as hints for node 3.
"$CLUSTER" kill 3
for name in orders limited default; do
  for n in 1 2; do starling put -k $name late-versions "w$n"; done
  starling put -k $name versions v6
  starling delete -k $name row/7
done >/dev/null
dump_4cc9b0f "$out/expected" orders limited default
sleep 2
for n in 1 2 3; do "$CLUSTER" kill "$n"; done
pack "$out/cluster.tar.gz"
