#!/usr/bin/env bash
# How cluster.tar.gz, backup.tar.gz and expected/ were made, with the program of 3a4b8b1 (STARLING_BIN). Copy it for a new release.
#   make-data.sh FOLDER
# Also needs faketime, and Python with confluent-kafka and lz4.
# shellcheck source-path=SCRIPTDIR source-path=SCRIPTDIR/..
. "$(dirname "$0")/../data.sh"
out=$(realpath "${1:?name a folder for the data}")
expected=$out/expected
[ ! -e "$expected" ] || die "$expected exists, and is never rewritten"
mkdir -p "$expected/earlier"
exec >/dev/null

# The data is two years old from the start, so a check that depends on its age fails at once, and not a week later.
# Kafka's clients hang under faketime, so their records have the real time.
cat >"$work/starling" <<SCRIPT
#!/bin/sh
LD_PRELOAD='$(faketime -m -f +0 printenv LD_PRELOAD)' FAKETIME=-730d DONT_FAKE_MONOTONIC=1 NO_FAKE_STAT=1 exec '$STARLING_BIN' "\$@"
SCRIPT
chmod +x "$work/starling"
STARLING_BIN=$work/starling

create() { starling keyspace create "$@"; }
http() { curl -fsS -H 'Content-Type: application/json' -X "$1" "http://$(address 1)/v1/keyspaces/$2" "${@:3}"; }
settle() { starling status --wait-complete --wait-changes --wait-hints; }
back_up() { settle; starling backup create "$work/backup"; }
# rows KEYSPACE PREFIX COUNT
rows() { seq "$3" | jq -c "{id: \"$2/\\(.)\", n: .}" | starling import -k "$1" --key id --format jsonl -; }
# produce TOPIC [OPTIONS OF KCAT]: lines of KEY:VALUE.
produce() { kafka -P -K : -X partitioner=murmur2_random -X enable.idempotence=true -t "$@"; }
# records PREFIX COUNT
records() { seq "$2" | sed "s|.*|$1/&:record & of the batch that is called $1|"; }
# repeated TEXT BYTES: large for storage, and small once it is compressed.
repeated() { jq -jn --arg text "$1 " "(\$text * $2)[:$2]"; }
# admin CALL: what only Kafka's protocol offers, and kcat does not.
admin() {
  python3 -c "
from confluent_kafka import TopicPartition
from confluent_kafka.admin import AdminClient, NewPartitions, NewTopic
client = AdminClient({'bootstrap.servers': '$(cat "$home/node-1/kafka")'})
for answer in client.$1.values(): answer.result()"
}

# record DIR KEYSPACE..
record() {
  local name view views
  for name in "${@:2}"; do
    case $name in
      stream | changelog | log-only) views=(log kafka) ;;
      # The history of a compacted topic ages out.
      prices) views=(values log kafka) ;;
      clicks | *topic | sessions | plain | short) views=(values history log kafka) ;;
      many) views=(kafka) ;;
      *) views=(values history log) ;;
    esac
    for view in "${views[@]}"; do
      view_3a4b8b1 "$name" "$view" >"$1/$name.$view.jsonl"
      [ -s "$1/$name.$view.jsonl" ] || die "$name has no $view"
    done
  done
}

# write_kept ROUND: each kind of event, to the keyspaces that have archives.
expiries=0
write_kept() {
  local codec
  rows orders row 10
  starling put -k orders "binary/$1" --file <(printf '\x00\xff\n\x80') --header a=1 --header a=2 --header empty=
  starling delete -k orders row/7
  starling append -k orders appended "placed $1" "paid $1" "sent $1" --header "round=$1"
  starling append -k ledger 'account/1#balance' "deposit $1" "withdrawal $1" "${unchanged[@]}"
  unchanged=(--if-revision "$(starling --json history -k ledger 'account/1#balance' -r -n 1 | jq .revision)")
  http POST ledger/append -d '{"key": "'"$1"'#a", "if_absent": true, "events": [{"payload": "opened"}, {"action": "delete"}],
    "more_keys": [{"key": "'"$1"'#b", "if_absent": true, "events": [{"payload": "pending", "ttl": "36500d"}]}]}'
  starling put -k ledger "lease/$1" passed --if-absent --ttl 100ms
  starling put -k sessions "passed/$1" value --ttl 100ms
  starling put -k sessions "pending/$1" value
  starling put -k sessions "renewed/$1" first --ttl 1d
  starling put -k sessions "renewed/$1" second --ttl forever
  # These pass while the nodes are off.
  starling put -k overdue "$1" value
  produce overdue-topic <<<"$1:value"
  for codec in none gzip snappy lz4 zstd; do records "$1-$codec" 4 | produce stream -p 0 -z $codec; done
  seq 3 | produce stream -p 1 -X enable.idempotence=false
  records user 9 | produce clicks -z lz4 -H "round=$1" -H flag
  printf '%s\n' "keyless $1" 'user/3:' | produce clicks -p 2 -Z
  produce clicks -H starling.ttl=100ms <<<"passed/$1:value"
  produce clicks -H starling.ttl=36500d <<<"pending/$1:value"
  starling put -k clicks native "$1"
  for name in prices changelog; do
    # Compaction removes the first batch, and thins out the second.
    records item 10 | produce $name
    { records item 10; records "only-$1" 2; } | produce $name -z gzip
    { records item 9; echo 'item/10:'; } | produce $name -Z
  done
  expiries=$((expiries + 1))
  for name in ledger sessions clicks; do eventually has_expiries $name $expiries; done
}
unchanged=(--if-absent)

# write_others ROUND: to the logs that last as long as the change log. No key is written twice, because a topic's history ages out.
write_others() {
  for name in plain short small pair single waiting; do rows $name "$1" 8; done
  rows trimmed "new/$1" 4
  for name in plain topic log-only short-topic; do records "batch-$1" 14 | produce $name -X linger.ms=100; done
}

echo "A short change log, so that the first records are only in archives" >&2
STARLING_NODE_ARGS="--set storage.memtable_bytes=65536 --set storage.changes_bytes_max=65536 --set storage.changes_age_ms_max=5000"
"$CLUSTER" up
starling status --wait-format 3
create orders -p 4 --log-age 36500d
starling keyspace alter orders --protect
create ledger -p 2 --conditional-only --key-separator '#' --log-age forever
create sessions -p 2 --ttl 36500d --log-age forever
create overdue -p 1 --ttl 1d --log-age forever
create overdue-topic --topic -p 1 --ttl 1d --log-age forever
create clicks --topic -p 3 --log-age forever
create stream --topic --no-key-index -p 2 --log-size 1GiB
admin "create_topics([NewTopic('prices', 1, config={'cleanup.policy': 'compact', 'min.compaction.lag.ms': '123', 'segment.ms': '7654321'})])"
http PUT changelog -d '{"topic": true, "key_index": false, "compacted": true, "log_age_ms": "forever", "partitions": 1}'
for name in trimmed again; do create $name -p 1; done
starling user add shop --password <<<"$shop_password"
starling user grant shop '*' read,write
starling user grant shop 'group:bill*' read
starling user add reports --password <<<"$reports_password"
starling user grant reports 'ord*' read
starling user token reports >"$expected/token"
starling user add former; starling user grant former '*' admin; starling user remove former
write_kept archived
rows trimmed old 5
back_up
# The change log drops these before the next backup, which must then take the partition whole.
rows trimmed old 10
for n in {1..30}; do head -c 4000 /dev/urandom | starling put -k again "ghost/$n"; done
is_trimmed() { starling --json changes trimmed | jq -es 'map(select(.key)) == []'; }
eventually is_trimmed
is_compacted() { starling --json changes "$1" | jq -es 'map(select(.key)) | length == 12'; }
for n in 1 2 3; do for name in prices changelog; do at=$n eventually is_compacted $name; done; done

echo "The usual change log, and a ring that grows and shrinks, so that nodes drop logs and get them back" >&2
"$CLUSTER" down
STARLING_NODE_ARGS="--set storage.memtable_bytes=262144"
"$CLUSTER" up
create plain -p 4
create topic --topic -p 1
create log-only --topic --no-key-index -p 1
create short -p 2 --log-age 1s
create small -p 1 --log-size 100
admin "create_topics([NewTopic('short-topic', 1, config={'retention.ms': '1000'})])"
create pair -r 1 -p 8
create single -r 1 -p 8 --log-age forever
create waiting -p 2
starling export -k orders --history -o "$work/orders.jsonl"
starling import --keep-stamps -k imported "$work/orders.jsonl"
write_kept moved
write_others moved
starling ring throttle 500MiB
"$CLUSTER" add
"$CLUSTER" remove 3
starling ring set 4 --weight 2 --wait
starling keyspace alter pair -r 2 --wait
admin "create_partitions([NewPartitions('clicks', 5)])"
# Within a batch.
admin "delete_records([TopicPartition('stream', 0, 6)])"
back_up

echo "Runs, shared segments and large values" >&2
create many --topic --no-key-index -p 1
seq 9000 | produce many -X batch.num.messages=2 -X enable.idempotence=false
create large -p 2
# Segments are shared once events were most of the last 4 MiB.
repeated ballast 1000000 >"$work/ballast"
for n in {1..9}; do starling put -k again "ghost/$n" --file "$work/ballast"; done
# What it held must never come back.
starling keyspace drop again --yes
create again -p 1
starling put -k again fresh value
write_kept shared
write_others shared
for n in {1..16}; do repeated "value $n" 40000 | starling put -k large "key/$((n % 12))"; done
repeated voted 40000 | starling put -k large conditional --if-absent
starling delete -k large key/5
for n in {1..7}; do repeated "more $n" 40000 | starling put -k large "more/$n"; done
starling changes orders --group billing --limit 12
starling changes waiting --group patient --limit 5
kafka -G analytics -X auto.offset.reset=earliest -e -q clicks
starling --json changes orders --limit 20 | tail -n 1 | jq -r .cursor >"$expected/cursor"

echo "A time between two backups" >&2
settle
record "$expected/earlier" orders ledger clicks log-only
groups_3a4b8b1 billing analytics >"$expected/earlier/groups.jsonl"
starling --json put -k again moment value | jq -r '.stamp | split(".")[0]' |
  { read -r ms; date -u -d "@${ms%???}.${ms: -3}" +%FT%T.%3NZ; } >"$expected/earlier/time"
write_kept last
write_others last
starling changes orders --group billing --limit 12
record "$expected" waiting
groups_3a4b8b1 patient >"$expected/waiting-groups.jsonl"
http DELETE waiting
back_up
keyspaces_3a4b8b1 >"$expected/backed-up-keyspaces.jsonl"
starling backup restore "$work/backup" -k ledger --as restored
create missed -p 2
create missed-topic --topic -p 1
settle
record "$expected" "${backed_up_3a4b8b1[@]}" restored
keyspaces_3a4b8b1 >"$expected/keyspaces.jsonl"
groups_3a4b8b1 billing analytics >"$expected/groups.jsonl"
users_3a4b8b1 >"$expected/users.jsonl"
ring_3a4b8b1 >"$expected/ring.jsonl"
after_cursor_3a4b8b1 "$(cat "$expected/cursor")" >"$expected/after-cursor.jsonl"

echo "Node 4 misses the last events, which the others have only in their write-ahead logs" >&2
"$CLUSTER" kill 4
starling status --wait-dead 1
rows missed row 10
starling put -k missed pending value --ttl 36500d
starling append -k missed appended one two
records last 20 | produce missed-topic -X linger.ms=100
record "$expected" missed missed-topic
for n in 1 2; do "$CLUSTER" kill $n; done
pack "$out/cluster.tar.gz"
tar -C "$work" --sort=name --owner=0 --group=0 --numeric-owner -cf - backup | gzip -9n >"$out/backup.tar.gz"
python3 "$(dirname "$0")/make-sure.py" "$out" >&2
