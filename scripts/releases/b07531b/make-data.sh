#!/usr/bin/env bash
# How cluster.tar.gz and expected/ were made, with the program of b07531b (STARLING_BIN). Copy it for a new release.
#   make-data.sh FOLDER
# shellcheck source-path=SCRIPTDIR source-path=SCRIPTDIR/..
. "$(dirname "$0")/../data.sh"
out=$(realpath "${1:?name a folder for the data}")
expected=$out/expected
# Small memtables and a short change log, so that there are tables, indexes and archives.
STARLING_NODE_ARGS="--set storage.memtable_bytes=65536 --set storage.changes_bytes_max=131072"
"$CLUSTER" up >/dev/null
mkdir -p "$expected"
printf '\x00\xff\xfe\n\x80binary' >"$work/binary"
rows() { seq "$2" "$3" | jq -c '{id: "row/\(. % 300)", n: ., text: ("filler \(.) " * 4)}' | starling import -k "$1" --key id --format jsonl -; }
{
  starling keyspace create orders --partitions 4 --log-age forever
  starling keyspace create limited --partitions 2 --history-versions 3 --durability interval --log-age forever
  starling keyspace create recent --partitions 1 --history-age 1h --log-age forever
  starling keyspace create ledger --partitions 2 --conditional-only --log-age forever
  starling keyspace create pair --replication 2 --partitions 8 --write-level all --read-level one --log-age forever
  starling keyspace create single --replication 1 --partitions 4 --log-age forever --log-size 1GiB
  starling keyspace create clicks --partitions 4
  starling keyspace alter clicks --log-age forever
  # What these held must never come back.
  for name in dropped again; do starling keyspace create $name; starling put -k $name ghost boo; starling keyspace drop $name --yes; done
  starling keyspace create again --partitions 1 --log-age forever
  starling put -k again fresh value

  for name in orders limited recent pair single default; do
    for n in 1 2 3 4 5; do at=$((n % 3 + 1)) starling put -k $name versions "v$n"; done
    starling put -k $name reborn first; starling delete -k $name reborn; starling put -k $name reborn second
    # Where history is limited, a delete leaves no trace after a while.
    [ $name = limited ] || { starling put -k $name deleted first; starling delete -k $name deleted; }
    starling put -k $name binary --file "$work/binary" --header content-type=application/octet-stream
    starling put -k $name headers '{ "big": 12345678901234567890123, "price": 1.10 }' --header a=1 --header a=2 --header empty=
    starling put -k $name empty ''
    starling put -k $name 'schlüssel 鍵' $'two\nlines'
    curl -fsS -X PUT "http://$(address 2)/v1/keyspaces/$name/keys/%FF%00key" -H 'Content-Type: text/plain' -d 'binary key'
    rows $name 1 120
  done
  seq 6000 | starling put -k orders large --file /dev/stdin
  stamp=$(starling --json put -k ledger account/1 opened --if-absent | jq -r .stamp)
  for n in 1 2 3; do stamp=$(starling --json put -k ledger account/1 "deposit $n" --if-version "$stamp" | jq -r .stamp); done
  starling delete -k ledger account/2 --if-version "$(starling --json put -k ledger account/2 opened --if-absent | jq -r .stamp)"
  seq 40 | sed 's/.*\(.\)$/user-\1:click &/' | kafka -P -t clicks -K : -H source=test -H flag -X partitioner=murmur2_random -z lz4
  for partition in 0 1 2 3; do seq 5 | sed "s/^/keyless $partition./" | kafka -P -t clicks -p $partition; done
  echo 'user-3:' | kafka -P -t clicks -K : -Z -X partitioner=murmur2_random

  starling changes orders --group billing --limit 50
  kafka -G analytics -X auto.offset.reset=earliest -e -q clicks
  starling --json changes orders --limit 70 | tail -n 1 | jq -r .cursor >"$expected/cursor"

  starling user add shop --password <<<"$shop_password"
  starling user grant shop '*' read,write
  starling user add reports --password <<<"$reports_password"
  starling user grant reports 'ord*' read
  starling user token reports >"$expected/token"
  starling user add former; starling user grant former '*' admin; starling user remove former

  rows orders 121 600
  rows limited 121 1200
  starling status --wait-changes --wait-hints
  sleep 5
  for name in pair single; do starling put -k $name last 'only in the write-ahead log'; done
} >/dev/null
dump_b07531b "$expected" pair single
# Node 3 misses what follows: the others keep hints. The last events are only in their write-ahead logs.
"$CLUSTER" kill 3
{
  rows orders 601 1200 # enough for files of hints
  sleep 2
  for name in orders limited recent default; do
    starling put -k $name last 'only in the write-ahead log' --header last=true
    starling put -k $name versions v6
  done
  starling delete -k orders row/7
  starling put -k ledger account/1 'deposit 4' --if-version "$stamp"
  starling put -k clicks user-1 'after the group'
  sleep 5
} >/dev/null
dump_b07531b "$expected" orders limited recent ledger clicks again default
dump_cluster "$expected" "$(cat "$expected/cursor")"
starling status || true
for n in 1 2; do "$CLUSTER" kill $n; done
pack "$out/cluster.tar.gz"
