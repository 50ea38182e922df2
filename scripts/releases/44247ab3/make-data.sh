#!/usr/bin/env bash
# How the archives and expected/ were made, with the program of 44247ab3 (STARLING_BIN). Copy it for a new release.
#   make-data.sh FOLDER
# Also needs faketime and Python.
# shellcheck source-path=SCRIPTDIR source-path=SCRIPTDIR/..
. "$(dirname "$0")/../data.sh"
here=$(realpath "$(dirname "$0")")
out=$(realpath "${1:?name a folder for the data}")
expected=$out/expected
[ ! -e "$expected" ] || die "$expected exists, and is never rewritten"
mkdir -p "$expected"/{earlier,backed-up,founded}
exec >/dev/null

# The data is two years old from the start, so a check that depends on its age fails at once, and not a week later.
cat >"$work/starling" <<SCRIPT
#!/bin/sh
LD_PRELOAD='$(faketime -m -f +0 printenv LD_PRELOAD)' FAKETIME=-730d DONT_FAKE_MONOTONIC=1 NO_FAKE_STAT=1 exec '$STARLING_BIN' "\$@"
SCRIPT
chmod +x "$work/starling"
STARLING_BIN=$work/starling

create() { starling keyspace create "$@"; }
settle() { starling status --wait-complete --wait-changes --wait-hints; }
back_up() { settle; starling backup create "$work/backup"; }
# rows KEYSPACE PREFIX COUNT
rows() { seq "$3" | jq -c "{id: \"$2/\\(.)\", n: .}" | starling import -k "$1" --key id --format jsonl -; }
transact() { jq -n "{steps: [$1]}" | starling transaction -; }

# record DIR KEYSPACE..
record() {
  local name view views
  for name in "${@:2}"; do
    case $name in
      orders) views=(values history log queues) ;;
      stock) views=(values log) ;;
      people) views=(log indexes) ;;
      inherited) views=(log) ;;
      customers | balances) views=(values last) ;;
      trimmed) views=(queues) ;;
      *) views=(values) ;;
    esac
    for view in "${views[@]}"; do
      view_44247ab3 "$name" "$view" >"$1/$name.$view.jsonl"
      [ -s "$1/$name.$view.jsonl" ] || die "$name has no $view"
    done
  done
}

# Keyspaces with fewer replicas than nodes, so that placement matters.
write_placed() {
  create pair -r 2 -p 16 --log-age forever
  create single -r 1 -p 8 --log-age forever
  rows pair row 16
  rows single row 12
}

# ask STATUS REQUEST: sends a request that is written in the language of jq, and keeps it for repetitions.
ask() {
  send_44247ab3 "$(jq -cn "$2")" | tee -a "$expected/requests.jsonl" | jq -e ".status == $1" || die "$(tail -n 1 "$expected/requests.jsonl")"
}

# write_requests ROUND NUMBER: each kind of step, within one partition and across partitions, under known ids.
write_requests() {
  local http='method: "POST", path: "transaction"' within across refusing
  within='{action: "update", keyspace: "stock", key: "lamp#count", add: {n: -1}},
    {action: "update", keyspace: "stock", key: "lamp#sold", add: {n: 1}}'
  across='{action: "update", keyspace: "stock", key: "desk#count", add: {n: -1}},
    {action: "update", keyspace: "orders", key: "total", add: {n: 1}}'
  refusing='{action: "update", keyspace: "stock", key: "lamp#none", add: {n: -1}, min: {n: 0}}'
  ask 200 "{kind: \"within\", id: \"within-$1\", $http, body: {steps: [$within]}}"
  ask 200 "{kind: \"across\", id: \"across-$1\", $http, body: {steps: [$across]}}"
  ask 0 "{kind: \"within\", id: \"00000000000000a$2-1\", body: {steps: [$within]}}"
  ask 0 "{kind: \"across\", id: \"00000000000000a$2-2\", body: {steps: [$across]}}"
  ask 409 "{kind: \"refused\", id: \"refused-within-$1\", $http, body: {steps: [$within, $refusing]}}"
  ask 409 "{kind: \"refused\", id: \"refused-across-$1\", $http, body: {steps: [$across, $refusing]}}"
  starling put -k stock "cart/$1" lamp --if-absent
  ask 200 "{kind: \"across\", id: \"steps-$1\", $http, body: {steps: [
    {action: \"put\", keyspace: \"orders\", key: \"order/$1\", json: {state: \"placed\"}, headers: [[\"round\", \"$1\"]], ttl: \"36500d\", if_absent: true},
    {action: \"append\", keyspace: \"stock\", key: \"moves/$1\", events: [{payload: \"picked\"}, {payload: \"packed\"}]},
    {action: \"delete\", keyspace: \"stock\", key: \"cart/$1\", if_exists: true},
    {action: \"check\", keyspace: \"stock\", key: \"closed\", if_absent: true},
    {action: \"read\", keyspace: \"stock\", key: \"lamp#sold\"}]}}"
  ask 200 "{kind: \"single\", id: \"update-$1\", method: \"PATCH\", path: \"keyspaces/stock/keys/visits?add=n=1\", body: {round: \"$1\"}}"
  ask 200 "{kind: \"single\", id: \"append-$1\", method: \"POST\", path: \"keyspaces/stock/append\", body: {key: \"$1#b\", if_absent: true,
    events: [{payload: \"one\"}], more_keys: [{key: \"$1#a\", if_absent: true, events: [{payload: \"two\"}]}]}}"
  # The keyspace keeps one version, so only the record of request ids knows this write later.
  ask 200 "{kind: \"replaced\", id: \"put-$1\", method: \"PUT\", path: \"keyspaces/latest/keys/$1\", body: \"first\"}"
  starling put -k latest "$1" second
}

# write_people ROUND: rows with each kind of entry in an index of several fields or of an array, and one that is erased.
write_people() {
  jq -cn --arg round "$1" '[
    {city: "Oslo", age: 30, name: "Ada", tags: ["red", "blue", "red"], items: [{sku: "a"}, {sku: 2}, {}]},
    {city: "Oslo", age: -0.5, name: "", tags: "single", items: []},
    {city: "Oslo", tags: [7, true, null, [1]]},
    {city: "Oslo", age: "unknown", tags: ["long " * 30 + "a", "long " * 30 + "b"]},
    {city: 7, age: null, name: "Bo"},
    {city: true},
    {city: ("long " * 30), age: 1},
    {age: 40, tags: ["changed", "blue"]},
    {city: "SECRET", tags: ["SECRET", "red"]}]
    | to_entries[] | {id: "\($round)/\(.key)"} + .value' | starling import -k people --key id --format jsonl -
  starling update -k people "$1/7" --remove tags=changed --include tags=green
  starling put -k people "$1/deleted" '{"city":"Oslo","tags":["blue"]}'
  starling delete -k people "$1/deleted"
  starling erase -k people "$1/8"
}

# write_tables ROUND: replaces keys in both compacted logs. That of `balances` has locks too.
write_tables() {
  rows customers customer 4
  starling put -k customers "only/$1" value
  starling delete -k customers customer/4
  # shellcheck disable=SC2016 # for jq
  transact '("a", "b", "c", "d") as $key | {action: "update", keyspace: "balances", $key, add: {n: 1}}'
}

# kill_under_load: until the disks have transactions in every phase. Leaves the nodes off, and what was sent in $work/transfers.jsonl.
kill_under_load() {
  local try
  for try in {1..10}; do
    ! python3 "$here/make-transfers.py" "$STARLING_BIN" "$home" "$work/transfers.jsonl" >&2 || return 0
    echo "try $try has missed a phase" >&2
    restart
  done
  die "no kill has met all phases"
}
restart() {
  "$CLUSTER" up
  # This waits for the locks of all accounts.
  # shellcheck disable=SC2016 # for jq
  transact 'range(8) as $client | ("payer", "payee") as $role | {action: "read", keyspace: "accounts", key: "\($client)/\($role)"}'
  eventually are_whole
}
are_whole() { [ -z "$(torn_transfers "$@")" ]; }

echo "A cluster that has the ring that it began with, and requires logins" >&2
STARLING_NODE_ARGS="--set access.enabled=true --set access.admins=cli --set kafka.security=sasl_plaintext"
"$CLUSTER" up
starling status --wait-format 5
write_placed
starling user logins required
settle
record "$expected/founded" pair single
ring_3a4b8b1 >"$expected/founded/ring.jsonl"
for n in 1 2 3; do "$CLUSTER" kill $n; done
pack "$out/founded.tar.gz"
"$CLUSTER" clean

echo "An even placement that has changed" >&2
# Statuses expire after this time, also while the nodes are off. A real upgrade finds those of the last hour.
STARLING_NODE_ARGS="--set storage.request_ids_ms=3153600000000"
"$CLUSTER" up
starling status --wait-format 5
write_placed
"$CLUSTER" add
"$CLUSTER" remove 3
starling ring set 2 --weight 2 --wait

echo "Records that will be only in archives, and logs that are compacted or have lost jobs" >&2
create orders -p 2 --conditional-only --log-age forever
create stock -p 2 --conditional-only --key-separator '#' --log-age forever
create accounts -p 4 --conditional-only --log-age forever
create transfers -p 2 --conditional-only --log-age forever
create latest -p 1 --history-versions 1
create people -p 2 --log-age forever
create customers -p 1 --compact --log-age 1s
create balances -p 2 --conditional-only --compact --log-age 1s
create trimmed -p 1
create donor -p 1 --log-age forever
starling put -k donor person SECRET
starling put -k donor other stays
# Two indexes follow the log from the start, and one is built from the values.
starling index create -k people by-place --field city --field age
starling index create -k people by-tag --field '$.tags[*]'
write_people archived
starling index create -k people by-all --field city --field age --field '$.items[*].sku' --field name
write_requests archived 1
for round in first second third; do write_tables $round; done
rows trimmed old 3
starling queue create -k trimmed behind
starling queue work -k trimmed behind --limit 1 -- true
starling keyspace alter trimmed --log-age 1s
# This also makes each node drop its change log, after copying every log to its archive, and its request ids to requests/.
starling erase --now
# has_events KEYSPACE COUNT
has_events() { starling --json changes "$1" | jq -es "map(select(.key)) | length == $2"; }
for n in 1 2 4; do
  at=$n eventually has_events trimmed 0
  at=$n eventually has_events customers 7
  at=$n eventually has_events balances 4
done
for name in trimmed customers balances; do starling keyspace alter $name --log-age 36500d; done
rows trimmed new 2
starling queue work -k trimmed behind --limit 1 -- true
starling changes trimmed --group latecomer --limit 1
back_up

echo "Recent requests, and a restored keyspace that inherits erasures" >&2
write_people last
write_requests last 2
write_tables last
starling republish -k customers --prefix only/first
starling export -k stock --history -o "$work/stock.jsonl"
starling import --keep-stamps "$work/stock.jsonl" -k imported
starling erase -k donor person
back_up
starling backup restore "$work/backup" -k donor --as inherited

echo "Jobs in every state" >&2
queue() { starling queue "$1" -k orders shipping "${@:2}"; }
starling queue create -k orders shipping --lease 7d --attempts 3 --backoff 1ms --backoff-max 1ms
starling queue work -k orders shipping --until-empty -- true
starling queue create -k orders invoices --from-latest --unordered --lease 2m --attempts 9 --backoff 2s --backoff-max 1h --unfinished-max 50
starling queue pause -k orders invoices
starling queue create -k orders witness --from-latest
# Each job is written and received by itself, and most come by transactions, so that locks lie between them.
order() { transact '{action: "put", keyspace: "orders", key: "'"$1"'", payload: "placed"}, {action: "update", keyspace: "stock", key: "orders", add: {n: 1}}'; }
receive() { starling --json queue receive -k orders shipping --wait 30s >"$work/job"; jq -er --arg key "$1" 'select(.key == $key).receipt' "$work/job"; }
letter() { starling --json queue dead list -k orders shipping | jq -r --arg key "$1" 'select(.key == $key) | "\(.partition)/\(.offset)"'; }
has_letter() { [ -n "$(letter "$1")" ]; }
order leased
receive leased
# Its worker has paid for it under the job's id, and has died before the acknowledgement.
ask 200 "{kind: \"across\", id: $(jq .id "$work/job"), method: \"POST\", path: \"transaction\", body: {steps: [
  {action: \"update\", keyspace: \"stock\", key: \"paid\", add: {n: 1}}, {action: \"update\", keyspace: \"balances\", key: \"a\", add: {n: -1}}]}}"
order slow
receive slow >"$expected/receipt"
order finished
queue ack "$(receive finished)"
order failed
queue retry "$(receive failed)" --error 'first failure'
queue retry "$(receive failed)" --error 'second failure' --delay 7d
order exhausted
for n in 1 2 3; do queue retry "$(receive exhausted)" --error "failure $n"; done
for key in given-up dropped revived; do
  order $key
  queue give-up "$(receive $key)" --error "no address for $key"
  eventually has_letter $key
done
starling queue dead drop -k orders shipping "$(letter dropped)"
starling queue dead retry -k orders shipping "$(letter revived)"
# These wait for the earlier job of their key, or for a worker.
transact '{action: "delete", keyspace: "orders", key: "failed"}'
starling append -k orders waiting placed paid --if-absent
order last
jobs_44247ab3 orders witness >"$expected/invoices.jsonl"
starling queue drop -k orders witness
jq -c 'select(.key | IN("finished", "exhausted", "given-up", "dropped") | not)
  | if .key == "failed" and .action == "put" then .attempt = 3 else . end' "$expected/invoices.jsonl" >"$expected/backed-up/shipping.jsonl"
# In place, the check acknowledges this job by its old receipt. A restored queue takes no receipts of the original.
grep -vF '"slow"' "$expected/backed-up/shipping.jsonl" >"$expected/shipping.jsonl"
starling changes orders --group billing --limit 5

echo "A time at which locks are held, for restores" >&2
kill_under_load
cp "$work/transfers.jsonl" "$expected/earlier/transfers.jsonl"
# What the nodes finish or release after their restart gets later stamps.
date -u -d '730 days ago' +%FT%T.%3NZ >"$expected/earlier/time"
restart
back_up
# This leaves the statuses of a restore.
for name in accounts transfers; do starling backup restore "$work/backup" -k $name --as $name-then --at "$(cat "$expected/earlier/time")"; done
are_whole accounts-then transfers-then || die "the restore has torn a transaction"
back_up
record "$expected/backed-up" accounts transfers
record "$expected" "${backed_up_44247ab3[@]}"
keyspaces_1b5acac8 >"$expected/keyspaces.jsonl"
groups_44247ab3 >"$expected/groups.jsonl"
ring_3a4b8b1 >"$expected/ring.jsonl"

echo "All nodes are killed under load" >&2
kill_under_load
cp "$work/transfers.jsonl" "$expected/transfers.jsonl"
! grep -rl SECRET "$expected" >&2 || die "the cluster shows erased values"
pack "$out/cluster.tar.gz"
tar -C "$work" --sort=name --owner=0 --group=0 --numeric-owner -cf - backup | gzip -9n >"$out/backup.tar.gz"
python3 "$here/make-sure-5.py" "$STARLING_BIN" "$out" >&2
