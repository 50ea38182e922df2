#!/usr/bin/env bash
# How cluster.tar.gz, backup.tar.gz and expected/ were made, with the program of 1b5acac8 (STARLING_BIN). Copy it for a new release.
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
LD_PRELOAD='$(faketime -m -f +0 printenv LD_PRELOAD)' FAKETIME=-\${days_ago}d DONT_FAKE_MONOTONIC=1 NO_FAKE_STAT=1 exec '$STARLING_BIN' "\$@"
SCRIPT
export days_ago=730
chmod +x "$work/starling"
STARLING_BIN=$work/starling

create() { starling keyspace create "$@"; }
http() { curl -fsS -H 'Content-Type: application/json' -X "$1" "http://$(address 1)/v1/keyspaces/$2" "${@:3}"; }
settle() { starling status --wait-complete --wait-changes --wait-hints; }
back_up() { settle; starling backup create "$work/backup" "$@"; }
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
      people | missed) views=(values history log indexes) ;;
      waiting) views=(log indexes) ;;
      clicks | visits) views=(values history log kafka) ;;
      prices | restored) views=(values log) ;;
      stream | topic) views=(log kafka) ;;
      long) views=(kafka) ;;
      plain | trimmed | inherited) views=(log) ;;
      *) views=(values history log) ;;
    esac
    for view in "${views[@]}"; do
      view_1b5acac8 "$name" "$view" >"$1/$name.$view.jsonl"
      [ -s "$1/$name.$view.jsonl" ] || die "$name has no $view"
    done
  done
}

# write_events ROUND: each kind of event that 3a4b8b1 had.
expiries=0
write_events() {
  local codec name
  rows orders row 6
  starling put -k orders "binary/$1" --file <(printf '\x00\xff\n\x80') --header a=1 --header a=2 --header empty=
  starling delete -k orders row/5
  starling append -k orders appended "placed $1" "paid $1" "sent $1" --header "round=$1"
  starling append -k ledger 'account/1#balance' "deposit $1" "withdrawal $1" "${unchanged[@]}"
  unchanged=(--if-revision "$(starling --json history -k ledger 'account/1#balance' -r -n 1 | jq .revision)")
  http POST ledger/append -d '{"key": "'"$1"'#a", "if_absent": true, "events": [{"payload": "opened"}, {"action": "delete"}],
    "more_keys": [{"key": "'"$1"'#b", "if_absent": true, "events": [{"payload": "pending", "ttl": "36500d"}]}]}'
  starling put -k ledger "lease/$1" passed --if-absent --ttl 100ms
  starling put -k sessions "passed/$1" value --ttl 100ms
  starling put -k sessions "pending/$1" value
  # This deadline passes while the nodes are off.
  starling put -k overdue "$1" value
  for codec in none gzip snappy lz4 zstd; do records "$1-$codec" 4 | produce stream -p 0 -z $codec; done
  records user 6 | produce clicks -z lz4 -H "round=$1" -H flag
  printf '%s\n' "keyless $1" 'user/3:' | produce clicks -p 2 -Z
  produce clicks -H starling.ttl=100ms <<<"passed/$1:value"
  # Compaction removes the first batch, and thins out the second.
  records item 6 | produce prices
  { records item 6; records "only-$1" 2; } | produce prices -z gzip
  { records item 5; echo 'item/6:'; } | produce prices -Z
  rows plain "$1" 6
  rows waiting "$1" 4
  records "batch-$1" 6 | produce topic -X linger.ms=100
  expiries=$((expiries + 1))
  for name in ledger sessions clicks; do eventually has_expiries $name $expiries; done
}
unchanged=(--if-absent)

# write_updates ROUND: updates, appends that check another key, and a row for each kind of sort key of an index.
write_updates() {
  local field n=0
  for field in 0 -7 -0.25 1e-30 19.90 12345678901234567890123 true false '""' '"Ålesund"' "\"$(repeated long 600)\"" null '[1]'; do
    starling put -k people "$1/$((n += 1))" "{\"rank\":$field,\"address\":{\"city\":\"City $((n % 3))\"}}"
  done
  starling put -k people "$1/$(repeated key 1100)" '{"rank":1,"address":{"city":"Long key"}}'
  starling put -k people "$1/text" 'not JSON'
  starling delete -k people "$1/2"
  starling update -k people "$1/5" --merge '{"address":{"city":"Moved"}}' --add rank=0.1 --ttl 36500d
  http PATCH 'people/keys/counter?add=rank=1&max=rank=100' -H "Idempotency-Key: count-$1" -d "{\"round\":\"$1\"}"
  starling update -k ledger 'account/1#total' --add sum=0.1
  starling append -k ledger "$1#items" book pen --if-absent --check "$1#closed=absent"
}

# write_secrets NAME: values and headers with the word SECRET-NAME, under the keys that `erase_secrets NAME` erases.
write_secrets() {
  local key
  for key in "$1" "$1" "$1-family/1" "$1-family/2"; do
    starling put -k people "$key" "{\"rank\":42,\"address\":{\"city\":\"SECRET-$1\"}}" --header "note=SECRET-$1"
  done
  starling append -k ledger "$1#events" "SECRET-$1" "SECRET-$1" --if-absent
  # The batch has other records, which must stay.
  printf '%s\n' "before-$1:stays" "$1:SECRET-$1" "after-$1:stays" | produce visits -X linger.ms=100
}
erase_secrets() {
  starling erase -k people "$1"
  starling erase -k people --prefix "$1-family/" --yes
  starling erase -k ledger "$1#events"
  starling erase -k visits "$1"
  # What is written after an erasure must stay.
  starling put -k people "$1-family/2" '{"rank":42,"address":{"city":"Newcomer"}}'
}

echo "The backup of another cluster, whose erasure is two days older than everything else" >&2
days_ago=732
"$CLUSTER" up -n 1
starling status --wait-format 4
create inherited -p 1 --log-age forever
starling put -k inherited person SECRET-inherited
starling put -k inherited other stays
starling backup create "$work/inherited"
starling erase -k inherited person
starling backup create "$work/inherited"
"$CLUSTER" clean
days_ago=730

echo "Records that will be only in archives, a ring that grows and shrinks, and erasures that are purged" >&2
STARLING_NODE_ARGS="--set storage.memtable_bytes=262144"
"$CLUSTER" up
starling status --wait-format 4
create orders -p 4 --log-age 36500d
starling keyspace alter orders --protect
create ledger -p 2 --conditional-only --key-separator '#' --log-age forever
create sessions -p 1 --ttl 36500d --log-age forever
create overdue -p 1 --ttl 30d --log-age forever
create people -p 2 --log-age forever
create visits --topic -p 2 --log-age forever
create clicks --topic -p 3 --log-age forever
create stream --topic --no-key-index -p 1 --log-size 1GiB
admin "create_topics([NewTopic('prices', 1, config={'cleanup.policy': 'compact', 'max.compaction.lag.ms': '7654321',
  'starling.fetch.format': 'original'})])"
create plain -p 2
create topic --topic -p 1
create waiting -p 1
create short -p 1 --log-age 1s
create small -p 1 --log-size 100
create trimmed -p 1
create long --topic --no-key-index -p 1 -r 1 --log-age forever
starling user add shop --password <<<"$shop_password"
starling user grant shop '*' read,write
starling user add reports --password <<<"$reports_password"
starling user grant reports 'ord*' read
starling user token reports >"$expected/token"
# One index follows the log from the start, and the other is built from the values.
starling index create -k people by-city --field address.city
starling index create -k people dropped --field round
starling index create -k waiting by-n --field n
write_events archived
write_updates archived
starling index create -k people by-rank --field rank
starling index drop -k people dropped
for name in purged pending; do write_secrets $name; done
rows trimmed old 5
# Format 3 allowed 131,072 records in a batch.
seq 131100 | sed 's/.*/x/' | kafka -P -t long -z zstd -X linger.ms=20000 -X batch.num.messages=131100 -X batch.size=9000000 \
  -X message.max.bytes=9000000 -X queue.buffering.max.messages=200000
back_up
# The ring changes before the first erasure: afterwards this release can fail to copy the log of an index to a new node.
"$CLUSTER" add
"$CLUSTER" remove 3
# Retention removes these before the next backup, which must then take the partition whole.
rows trimmed old 10
starling keyspace alter trimmed --log-age 1s
is_trimmed() { starling --json changes trimmed | jq -es 'map(select(.key)) == []'; }
for n in 1 2 4; do at=$n eventually is_trimmed; done
erase_secrets purged
# This also makes each node drop its change log, after copying every log to its archive.
starling erase --now
starling keyspace alter trimmed --log-age 36500d
rows trimmed new 4

echo "Erasures that have left all files but the change log" >&2
write_events middle
admin "create_partitions([NewPartitions('clicks', 5)])"
# Within a batch.
admin "delete_records([TopicPartition('stream', 0, 6)])"
back_up
# A node rewrites its files once an erasure is a day old, as this one is. The change log is left to drop its segments later.
starling backup restore "$work/inherited" -k inherited
are_swept() { starling --json erase --status | jq -es '[.. | .stage? // empty] | length == 3 and all(test("change"))'; }
eventually are_swept

echo "Shared segments and large values" >&2
create large -p 1
create ballast -p 1
# Segments are shared once events were most of the last 4 MiB.
repeated ballast 1000000 >"$work/ballast"
for n in {1..9}; do starling put -k ballast "$n" --file "$work/ballast"; done
starling keyspace drop ballast --yes
for n in {1..12}; do repeated "value $n" 40000 | starling put -k large "key/$((n % 9))"; done
starling delete -k large key/5
starling changes orders --group billing --limit 12
kafka -G analytics -X auto.offset.reset=earliest -e -q clicks
starling --json changes orders --limit 10 | tail -n 1 | jq -r .cursor >"$expected/cursor"
back_up -k orders

echo "A time between two backups, and erasures whose values are still in all kinds of files" >&2
settle
record "$expected/earlier" orders
view_1b5acac8 people places >"$expected/earlier/people.places.jsonl"
starling --json put -k default moment value | jq -r '.stamp | split(".")[0]' |
  { read -r ms; date -u -d "@${ms%???}.${ms: -3}" +%FT%T.%3NZ; } >"$expected/earlier/time"
write_events last
write_updates last
erase_secrets pending
starling changes orders --group billing --limit 12
record "$expected" waiting
http DELETE waiting
starling backup restore "$work/backup" -k clicks --as restored
back_up
keyspaces_1b5acac8 >"$expected/backed-up-keyspaces.jsonl"
create missed -p 1
starling index create -k missed by-n --field n
starling put -k missed person '{"n":"SECRET-missed"}'
settle
record "$expected" "${backed_up_1b5acac8[@]}"
keyspaces_1b5acac8 >"$expected/keyspaces.jsonl"
groups_3a4b8b1 billing analytics >"$expected/groups.jsonl"
users_3a4b8b1 >"$expected/users.jsonl"
after_cursor_3a4b8b1 "$(cat "$expected/cursor")" >"$expected/after-cursor.jsonl"

echo "Node 4 misses the last events and an erasure" >&2
"$CLUSTER" kill 4
starling status --wait-dead 1
rows missed row 6
http PATCH 'missed/keys/counter?add=n=1' -H 'Idempotency-Key: count-missed'
starling erase -k missed person
record "$expected" missed
for n in 1 2; do "$CLUSTER" kill $n; done
! grep -rl SECRET "$expected" >&2 || die "the cluster shows erased values"
pack "$out/cluster.tar.gz"
tar -C "$work" --sort=name --owner=0 --group=0 --numeric-owner -cf - backup | gzip -9n >"$out/backup.tar.gz"
python3 "$(dirname "$0")/make-sure-4.py" "$out" >&2
