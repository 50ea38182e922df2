# shellcheck shell=bash source-path=SCRIPTDIR
# What programs can rely on: these functions use commands, HTTP, metrics and settings, and print one fact a line.
# Releases have recorded these lines, so a name or a filter that is here never changes.
. "$(dirname "${BASH_SOURCE[0]}")/cluster.sh"
set +e # a failure is a fact too
cd "$work" || exit 2

# The fields of JSON values, with their types. Keys that are numbers are data.
shape() {
  jq -r --arg of "$1" 'paths as $path | getpath($path) as $value
    | "field \($of): \($path | map(if type == "number" or test("^[0-9]+$") then "[]" else ".\(.)" end) | join(""))"
    | ., if $value != null then "\(.) is \($value | type)" else empty end' out
}
# code NAME COMMAND..: its exit code. cli NAME ARGUMENTS..: and its JSON.
code() { timeout 120 "${@:2}" >out 2>err; echo "exit $1: $?"; }
run() { code "$1" "$STARLING_BIN" --connect "$(address 1)" --tls "$home/tls" --timeout 60s "${@:2}"; }
cli() { run "$1" --json "${@:2}"; shape "$1"; last=$1; }
# What a filter of jq makes of all JSON values of the last answer.
says() { echo "value $last: $1 = $(jq -cs "$1" out)"; }
prints() { run "$@"; echo "output $1: $(base64 -w0 out)"; }
http() {
  last="HTTP $1"
  : >out
  echo "status $last: $(curl -s -m 60 -D headers -o out -w '%{http_code}' "${@:3}" "http://$(address 1)$2")"
  tr -d '\r' <headers | sed -nE "s/^(etag):.*/header $last: etag/Ip; s/^content-type: *([^;]*).*/header $last: content-type \1/Ip"
  ! grep -qi '^content-type:.*json' headers || shape "$last"
}

# Commands and flags as the help shows them. They are tried later, so they may be hidden in the help.
listed() {
  local help name
  help=$("$STARLING_BIN" "$@" --help)
  sed -n '/^Commands:/,/^$/p' <<<"$help" | grep -oP '^  \K[a-z-]+|\[alias(es)?: \K[a-z-]+' | grep -vx help | while read -r name; do
    echo "accepts" "$@" "$name"
    listed "$@" "$name"
  done
  grep -P '^ {2,6}-' <<<"$help" | sed -E 's/^ *//; s/  .*//; s/ <.*/ VALUE/' | grep -v -e --help |
    sed -E 's/^(-.), (--[^ ]*)(.*)/\1\3\n\2\3/' | sed "s/^/accepts ${*:+$* }/"
}
accepted() {
  local fact words
  while read -r fact; do
    read -ra words <<<"${fact#accepts }"
    if [ "${words[-1]}" = VALUE ]; then
      "$STARLING_BIN" "${words[@]::${#words[@]}-2}" "${words[-2]}=1" --help >out 2>err
      grep -qE 'unexpected (argument|value)|unrecognized subcommand' err || echo "$fact"
    else
      "$STARLING_BIN" "${words[@]}" --help >out 2>err && echo "$fact"
    fi
  done
}

settings_of() { "$STARLING_BIN" node --print-config "${@:2}" | awk -v of="$1" '/^\[/ { section = $0 } /^[a-z_]+ = / { print "setting " of ": " section " " $0 }'; }
settings() {
  local file
  settings_of default
  for file in "$releases"/*/settings.toml; do settings_of "$(basename "$(dirname "$file")").toml" --config "$file"; done
  STARLING_LIMITS__CONNECTIONS_MAX=7 settings_of environment | grep '= 7$'
  STARLING_LIMITS__CONNECTIONS_MAX=7 settings_of flags --set limits.connections_max=8 | grep '= 8$'
  code "unknown setting" "$STARLING_BIN" node --print-config --set node.nonsense=1
}

commands() {
  local first cursor
  cli "keyspace create" keyspace create k --partitions 1 --log-age forever
  cli "keyspace create with all flags" keyspace create all -r 2 -p 4 --write-level all --read-level one --durability interval \
    --history-versions 5 --history-age 1h --log-age 30d --log-size 1GiB --conditional-only
  cli "keyspace show" keyspace show k; says '.[0] | [.replication, .write_level, .read_level, .durability, .history_versions_max, .log_age_ms]'
  cli "keyspace alter" keyspace alter all --history-versions all --history-age all --log-age forever --log-size default --read-level quorum
  cli "keyspace list" keyspace list
  cli put put -k k a 1 --level all --durability sync --header content-type=text/plain
  first=$(jq -r .stamp out)
  run "put from a file" put -k k binary --file <(printf '\xff\x00')
  cli "put if version" put -k k a 2 --if-version "$first"
  run "put if another version" put -k k a 3 --if-version "$first"
  run "put if absent, but present" put -k k a 3 --if-absent
  run "put if absent" put -k k gone 1 --if-absent
  cli delete delete -k k gone
  cli get get -k k a --level quorum; says 'map(.payload)'
  cli "get at" get -k k a --at "$first"; says 'map([.payload, .headers])'
  cli "get binary" get -k k binary; says 'map(.payload)'
  prints "get raw" get -k k binary --raw
  prints "get as text" get -k k a
  cli history history -k k a; says 'map(.payload)'
  cli "history reversed" history -k k gone --reverse --limit 1 --from 1h; says 'map(.action)'
  cli scan scan -k k; says 'map(.key)'
  prints "scan keys" scan -k k bin --keys --limit 1
  cli changes changes k; says 'map([.partition, .offset, .key, .action])'
  cursor=$(jq -rs '.[1].cursor' out)
  cli "changes from a cursor" changes -k k --from "$cursor"; says 'map(.offset)'
  cli "changes filtered" changes k --prefix go --only delete --partition 0 --hidden; says 'map(.offset)'
  cli "changes from a snapshot" changes k --from snapshot
  cli "changes ordered" changes k --ordered --follow --limit 2; says 'map(.offset)'
  cli "changes of a node" changes --node 1 -k k --limit 1
  cli "changes summary" changes --node 1 --summary
  cli "changes in a group" changes k --group g --limit 2; says 'map(.offset)'
  cli "groups list" groups list; says 'map(.group)'
  cli "groups describe" groups describe g; says 'map([.offset, .lag])'
  cli "groups reset" groups reset g -k k --to earliest
  cli "groups delete" groups delete g
  run "changes in a group that stays" changes k --group stays --limit 1
  cli export export -k k --history -o k.jsonl
  cp k.jsonl out; last="export file"; shape "$last"; says 'map(.value // .value_base64 // .deleted // .starling_export // .starling_export_end)'
  cli import import k.jsonl -k default --receipts receipts.jsonl
  cp receipts.jsonl out; shape receipts
  printf 'id,n\nx,1\n' >rows.csv
  cli "import CSV" import rows.csv --key id --rate 100 --concurrency 2
  prints "imported row" get x --raw
  prints "export as CSV" export --prefix x --format csv
  printf '%s\n' '{"starling_export":1,"keyspace":"default","history":false}' \
    '{"key_base64":"b2xk","stamp":"1517363399651.0@3","value_base64":"/wD+","headers":[["a",null]],"produced":"2018-01-31T01:49:59.600Z"}' \
    '{"starling_export_end":1}' >old.jsonl
  run "import of an export of version 1" import old.jsonl
  cli "get imported" get old; says 'map([.payload, .headers, .produced])'
  cli "user add" user add ann --password <<<"$shop_password"
  cli "user password" user password ann <<<"$reports_password"
  cli "user grant" user grant ann 'k*' read,write,admin
  cli "user token" user token ann
  cli "user list" user list
  cli "user revoke" user revoke ann 'k*'
  cli "user remove" user remove ann
  cli status status --wait-alive 3 --wait-complete --wait-hints --wait-changes
  cli ring ring
  cli "ring of a key" ring order/7; says 'map([.partition, .home_replicas])'
  cli "ring partitions" ring --partitions
  cli "keyspace drop" keyspace drop all --yes
  run "no such key" get nothing
  run "no such keyspace" get -k nothing a
  run "no such group" groups describe nothing
  run "empty key" put '' 1
  run "unknown flag" get a --nonsense
  code "no certificates" "$STARLING_BIN" --connect "$(address 1)" --tls nowhere get a
  code "connection from the environment" env STARLING_CONNECT="$(address 1)" STARLING_TLS="$home/tls" "$STARLING_BIN" --timeout 60s get a
  code "cert ca" "$STARLING_BIN" cert ca --dir made/ca
  code "cert node" "$STARLING_BIN" cert node --ca made/ca --id 1 --host localhost --dir made/node
  code "cert client" "$STARLING_BIN" cert client --ca made/ca --name ann --dir made/client
  find made -type f | sed 's/^/file /'
  code completions "$STARLING_BIN" completions bash
  code "data directory in use" "$STARLING_BIN" node --config "$home/node-1/config.toml"
}

# What 4cc9b0f offered and b07531b lacked.
commands_of_4cc9b0f() {
  run "changes that are new" changes --new
  run "changes from a stamp" changes --from-stamp "$(starling --json put stamped 1 | jq -r .stamp)"
  run "changes of a node from a sequence" changes --node 1 --from 2
  run "changes summary of all nodes" changes --summary
  run "ring of a replication" ring -r 2
  cli ring ring | grep '^field ring: \.epoch'
}

routes() {
  local db=/v1/keyspaces/web json='Content-Type: application/json' etag cursor
  http "create keyspace" $db -X PUT -H "$json" -d '{"replication":3,"partitions":1,"write_level":"quorum","read_level":"quorum",
    "durability":"sync","history_versions_max":9,"history_age_ms_max":3600000,"log_age_ms":"forever","log_bytes":1073741824,"conditional_only":false}'
  http keyspace $db
  http keyspaces /v1/keyspaces
  http put "$db/keys/a%2F1?level=all&durability=sync" -X PUT -H 'Content-Type: text/plain' -d one
  http get "$db/keys/a%2F1?level=quorum"; echo "output HTTP get: $(cat out)"
  etag=$(tr -d '\r' <headers | sed -n 's/^etag: //Ip')
  http "get unchanged" $db/keys/a%2F1 -H "If-None-Match: $etag"
  http "put if match" $db/keys/a%2F1 -X PUT -H "If-Match: $etag" -d two
  http "put if match, stale" $db/keys/a%2F1 -X PUT -H "If-Match: $etag" -d three; says 'map(.code)'
  http "put if none match" $db/keys/a%2F1 -X PUT -H 'If-None-Match: *' -d three
  http "get at" "$db/keys/a%2F1?at=${etag//\"/}"; echo "output HTTP get at: $(cat out)"
  http batch $db/batch -H "$json" -d '{"operations":[{"action":"put","key":"b","payload":{"base64":"/w=="},"headers":[["h","v"]],"if_absent":true},
    {"action":"get","key":"a/1"}]}'
  http delete $db/keys/b -X DELETE
  http "batch delete" $db/batch -H "$json" -d '{"operations":[{"action":"delete","key":"c"}]}'
  http "no such key" $db/keys/b; says 'map(.code)'
  http "no such keyspace" /v1/keyspaces/nothing/keys/b; says 'map(.code)'
  http "bad level" "$db/keys/b?level=nonsense"; says 'map(.code)'
  http history "$db/keys/a%2F1/history?reverse=true&limit=1&from=1h"
  http keys "$db/keys?prefix=&deletes=true&limit=1"
  http changes "$db/changes?follow=false&from=earliest&partition=0&hidden=true"; says 'map(select(.key) | [.offset, .key, .action])'
  cursor=$(jq -rs 'map(select(.key))[1].cursor' out)
  http "changes from a cursor" "$db/changes?follow=false&only=put&prefix=b&from=$cursor"; says 'map(select(.key).payload)'
  http events "$db/changes?follow=false" -H 'Accept: text/event-stream' -H "Last-Event-ID: $cursor"
  grep -oE '^(id|data):' out | sed 's/^/output HTTP events: /'
  sed -n 's/^data: *//p' out >events; mv events out; shape "HTTP events"; says 'map(select(.key).offset)'
  http "drop keyspace" $db -X DELETE
  http live /health/live
  http ready /health/ready
  http openapi /v1/openapi.json | grep -v '^field'
  jq -r '. as $all | .paths | to_entries[] | .key as $path | .value | to_entries[] | select(.key != "parameters") | "route \(.key) \($path)" as $route
    | $route, (.value.parameters[]? | if ."$ref" then $all.components.parameters[."$ref" | split("/")[-1]] else . end | "\($route): \(.in) \(.name)")' out
}

# What 3a4b8b1 offered for the first time.
commands_of_3a4b8b1() {
  local first
  run "wait for a format" status --wait-format 3
  cli "create a topic" keyspace create topic --topic -p 3 --ttl 1h
  cli "show a topic" keyspace show topic; says 'map([.topic, .key_index, .compacted, .partitions, .ttl_ms])'
  cli "create a log" keyspace create log --topic --no-key-index -p 1
  cli "show a log" keyspace show log; says 'map([.topic, .key_index])'
  run "get without a key index" get -k log a
  cli "create with a separator" keyspace create streams -p 1 --key-separator '#' --conditional-only
  cli "show a separator" keyspace show streams; says 'map(.key_separator)'
  cli append append -k streams 'a#1' one two --if-absent --header h=v; says 'map(.offsets)'
  first=$(jq -r .stamp out)
  cli "append if revision" append -k streams 'a#1' three --if-revision 1 --ttl 1h
  run "append if another revision" append -k streams 'a#1' four --if-revision 1
  cli "history of appends" history -k streams 'a#1'; says 'map([.payload, .revision, .continued])'
  cli "history from a revision" history -k streams 'a#1' --from-revision 1; says 'map(.payload)'
  cli "history after a stamp" history -k streams 'a#1' --after "$first"; says 'map(.payload)'
  cli "get what will expire" get -k streams 'a#1'
  run "put with a time to live" put -k streams brief 1 --if-absent --ttl 1ms
  cli "changes with an expiry" changes streams --follow --limit 5; says 'map([.offset, .action, .expired])'
  run "get what has expired" get -k streams brief
  run "append to another key" append -k streams 'a#2' one --if-absent
  cli "scan a range" scan -k streams 'a#' --from 'a#1' --before 'a#3' --descending; says 'map(.key)'
  cli protect keyspace alter log --protect; says 'map(.protected)'
  run "drop what is protected" keyspace drop log --yes
  run unprotect keyspace alter log --unprotect
  http "drop for a day" /v1/keyspaces/log -X DELETE
  cli "list dropped" keyspace list --dropped
  cli undrop keyspace undrop log
  http "drop for a day" /v1/keyspaces/log -X DELETE
  cli purge keyspace purge log --yes
  run "undrop what is purged" keyspace undrop log
  cli "backup create" backup create backups -k streams
  cli "backup create full" backup create backups -k streams --full
  cli "backup list" backup list backups
  cli "backup verify" backup verify backups
  cli "backup restore" backup restore backups -k streams --as copy
  prints "restored value" get -k copy 'a#1'
  run "restore to a name that is taken" backup restore backups -k streams
  cli "backup prune" backup prune backups --keep 1ms
  rm backups/*/packs/*
  run "verify a damaged backup" backup verify backups
  run "export compressed" export -k k --history -o k.jsonl.zst
  cli "import with stamps" import k.jsonl.zst --keep-stamps -k stamped
  printf 'y;2\n' >rows.txt
  run "import without a header" import rows.txt --format csv --columns id,n --separator ';' --key id
  prints "row without a header" get y --raw
  heat; cli hot hot -k k --by reads --limit 1
  code "cert revoke" "$STARLING_BIN" cert revoke --ca made/ca made/client/client.pem
  code manual "$STARLING_BIN" manual --dir made/manual
  find made -name revoked.pem -o -name starling.1 | sed 's/^/file /'
}

# Only requests of the last seconds make a key hot.
heat() { curl -s -m 60 "http://$(address 1)/v1/keyspaces/k/keys/{a,a,a,a,a,a,a,a,a,a}" >out; }

routes_of_3a4b8b1() {
  local db=/v1/keyspaces/streams json='Content-Type: application/json'
  http "create topic" /v1/keyspaces/compacted -X PUT -H "$json" -d '{"topic":true,"key_index":true,"compacted":true,"partitions":3,"ttl_ms":3600000}'
  says 'map([.topic, .key_index, .compacted, .partitions, .ttl_ms])'
  http append $db/append -H "$json" -d '{"key":"b#1","if_absent":true,"events":[{"payload":"one","headers":[["h","v"]],"ttl":"1h"}],
    "more_keys":[{"key":"b#2","if_absent":true,"events":[{"payload":"two"},{"action":"delete"}]}]}'; says 'map(.offsets)'
  http "append, stale" $db/append -H "$json" -d '{"key":"b#1","if_revision":7,"events":[{"payload":"x"}]}'; says 'map(.code)'
  http "history by query" "$db/history?key=b%232&from_revision=0"
  http "put with a time to live" "$db/keys?key=c" -X PUT -H 'If-None-Match: *' -H 'Starling-TTL: 1h' -d one
  http "get what will expire" "$db/keys?key=c"
  grep -ioE '^starling-(expires|time-left-ms)' headers | sed "s/.*/header $last: \L&/"
  http "get what has expired" $db/keys/brief; says 'map(.code)'
  http "changes from an offset" "$db/changes?follow=false&partition=0&offset=7"; says 'map(select(.key).offset)'
  http partitions $db/partitions
  run "changes in a group for HTTP" changes streams --group web --limit 1
  http groups /v1/groups
  http group /v1/groups/web
  http "reset group" "/v1/groups/web/reset?keyspace=streams&to=earliest" -X POST
  http "delete group" /v1/groups/web -X DELETE
  http status /v1/status
  heat; http load /v1/load
  heat; http hot "/v1/hot?keyspace=k&by=reads&limit=1"
  http console /console/
}

# What 1b5acac8 offered for the first time.
commands_of_1b5acac8() {
  local stamp cursor
  run "wait for format 4" status --wait-format 4
  run "status as a table" status --style table
  run "create for updates" keyspace create shop -p 1 --key-separator '#'
  cli update update -k shop lamp --merge '{"city":"Oslo"}' --add stock=2.5 --min stock=0 --max stock=9 --ttl 1h; says 'map(.payload)'
  stamp=$(jq -r .stamp out)
  prints "update if version" update -k shop lamp --add stock=-1 --if-version "$stamp"
  run "update if another version" update -k shop lamp --add stock=-1 --if-version "$stamp"
  run "update past a bound" update -k shop lamp --add stock=-2 --min stock=0
  run "update if exists, but absent" update -k shop nothing --add stock=1 --if-exists
  cli "append with a check" append -k shop '7#items' book --check '7#closed=absent'
  run "append with a check that fails" append -k shop '7#closed' yes --check '7#items=absent'
  run "put a row" put -k shop desk '{"city":"Bergen","stock":4}'
  cli "index create" index create -k shop by-stock --field stock
  cli "index create, no wait" index create -k shop by-city --field city --no-wait
  cli query query -k shop by-city Oslo; says 'map(.key)'
  cli "query a page" query -k shop by-stock --from 1 --before 5 --descending --limit 1; says 'map(.key // empty)'
  cursor=$(jq -r '.cursor // empty' out | tail -n 1)
  prints "query from a cursor" query -k shop by-stock --from 1 --before 5 --descending --cursor "$cursor" --keys
  prints "query without waiting" query -k shop by-stock --after 1.5 --to 4 --no-wait --keys
  cli "index list" index list -k shop; says 'map([.name, .field, .ready]) | sort'
  cli "index drop" index drop -k shop by-city
  run "query of no index" query -k shop by-city Oslo
  cli "show usage" keyspace show shop
  cli erase erase -k shop lamp; says 'map(.keys)'
  cli "erase a prefix" erase -k shop --prefix '7#' --yes; says 'map(.keys)'
  run "erase a prefix without consent" erase -k shop --prefix d
  run "get what is erased" get -k shop lamp
  cli "history of what is erased" history -k shop lamp; says 'map([.action, .erased])'
  cli "changes with an erasure" changes shop --prefix lamp --follow --limit 3; says 'map([.offset, .action, .erased, .headers[0][0]])'
  cli "erase status" erase --status; says 'map(.done)'
  run "put a formula" put -k shop formula '{"sum":"=1+1"}'
  prints "export a formula" export -k shop --prefix formula --format csv
  prints "export verbatim" export -k shop --prefix formula --format csv --verbatim
  mkdir parts; printf 'a,b\nx,1\n' >parts/1.csv; printf 'a,b\nx,2\n' >parts/2.csv
  cli "import a folder" import parts -k shop --key a --key b --key-separator /
  prints "keys of several fields" scan -k shop --from x/ --before y --keys
  run "backup with erasures" backup create shop-backups -k shop
  cli "backup prune dropped" backup prune shop-backups --keep 1ms --dropped --dry-run
  run "a time with two readings" keyspace alter shop --log-age 86,400s
}

routes_of_1b5acac8() {
  local db=/v1/keyspaces/store group=/v1/groups/readers json='Content-Type: application/json' member generation cursor
  http "create for updates" $db -X PUT -H "$json" -d '{"partitions":1,"key_separator":"#","conditional_only":true}'
  http update "$db/keys/lamp?add=stock=5&min=stock=0&max=stock=9" -X PATCH -H 'Idempotency-Key: one' -d '{"city":"Oslo"}'; says .
  http "update, repeated" "$db/keys?key=lamp&add=stock=5" -X PATCH -H 'Idempotency-Key: one'; says .
  http "update past a bound" "$db/keys/lamp?add=stock=5&max=stock=9" -X PATCH; says 'map(.code)'
  http "append with checks" $db/append -H "$json" -d '{"key":"7#items","if_absent":true,"events":[{"json":{"stock":1}}],
    "checks":[{"key":"7#closed","if_absent":true}]}'
  http "append, check fails" $db/append -H "$json" -d '{"key":"7#closed","if_absent":true,"events":[{"payload":"yes"}],
    "checks":[{"key":"7#items","if_revision":5}]}'; says 'map([.key, .revision])'
  http "put with headers" $db/keys/desk -X PUT -H 'If-None-Match: *' -H 'Starling-Header-Trace: 7' -H 'Content-Type:' -d one
  http "get a row" "$db/keys/desk?row=true"; says 'map([.payload, .revision, .headers])'
  http "get a revision" $db/keys/desk
  grep -ioE '^starling-revision' headers | sed "s/.*/header $last: \L&/"
  http "create index" $db/indexes/by-stock -X PUT -H "$json" -d '{"field":"stock"}'
  http query "$db/indexes/by-stock/keys?from=1&to=5&descending=true&limit=9"; says '[.. | .key? // empty]'
  http index $db/indexes/by-stock
  http indexes $db/indexes
  http "drop index" $db/indexes/by-stock -X DELETE
  http "changes with marks" "$db/changes?follow=false&marks=true&heartbeat_ms=5000"; says 'map(select(.caught_up or .end) | del(.cursor))'
  http join "$group/join?keyspace=store&from=earliest&session_ms=60000" -X POST; says 'map(.partitions)'
  member=$(jq -r '.member | @uri' out) generation=$(jq -r .generation out)
  cursor=$(starling --json changes store | jq -rs 'last.cursor')
  http heartbeat "$group/heartbeat?member=$member&generation=$generation" -X POST
  http commit "$group/commit?member=$member&generation=$generation&keyspace=store&cursor=$cursor" -X POST
  http "wait for a group" "$group/wait?keyspace=store"; says 'map(.reached)'
  http leave "$group/leave?member=$member" -X POST
  http "heartbeat of no member" "$group/heartbeat?member=$member&generation=$generation" -X POST; says 'map(.code)'
  http usage $db/usage
  http erase $db/erase -H "$json" -d '{"keys":["lamp"]}'; says 'map(.keys)'
  http "erase a prefix" $db/erase -H "$json" -d '{"prefix":"7#"}'; says 'map(.keys)'
  http erasures /v1/erasures
  http protect $db/protection -X PUT
  http "drop what is protected" $db -X DELETE
  http unprotect $db/protection -X DELETE
  http "drop for a day" $db -X DELETE
  http catalog /v1/catalog
  http undrop $db/undrop -X POST
  http "drop for a day" $db -X DELETE
  http purge $db/purge -X POST
  http nodes /v1/nodes
  http root /
}

# What 44247ab3 offered for the first time.
commands_of_44247ab3() {
  local transfer receipt settings='[.from_latest, .unordered, .lease_ms, .attempts, .backoff_ms, .backoff_ms_max, .unfinished_max, .paused]'
  run "wait for format 5" status --wait-format 5
  run "create for transactions" keyspace create bank -p 2 --conditional-only
  transfer='{"steps":[{"action":"update","keyspace":"bank","key":"ada","add":{"n":-1},"min":{"n":-1}},
    {"action":"put","keyspace":"bank","key":"bob","json":{"n":1},"if_absent":true},{"action":"read","keyspace":"streams","key":"a#2"}]}'
  cli transaction transaction - --repeat 00000000000000ab-1 <<<"$transfer"; says 'map(.request, (.steps[] | [.revision, .payload]))'
  cli "transaction, repeated" transaction <(echo "$transfer") --repeat 00000000000000ab-1; says 'map(.steps[].revision)'
  run "transaction that is refused" transaction - <<<"$transfer"
  run "transaction on a plain keyspace" transaction - <<<'{"steps":[{"action":"delete","keyspace":"k","key":"a"}]}'
  cli "changes of a transaction" changes bank --prefix bob; says 'map(.headers[]? | select(.[0] | startswith("starling.transaction")))'

  run "create for queues" keyspace create tasks -p 1
  run "append jobs" append -k tasks a one two three
  cli "queue create" queue create -k tasks mail --lease 1h --attempts 3 --backoff 1ms --backoff-max 1ms --unfinished-max 50; says "map($settings)"
  run "queue create, but with other settings" queue create -k tasks mail --attempts 4
  cli "queue create, unordered" queue create -k tasks spare --from-latest --unordered; says "map($settings)"
  cli "queue alter" queue alter -k tasks spare --attempts 7; says 'map(.attempts)'
  cli "queue pause" queue pause -k tasks spare
  cli "queue resume" queue resume -k tasks spare
  cli "queue list" queue list -k tasks; says 'map(.queue) | sort'
  cli "queue drop" queue drop -k tasks spare
  run "no such queue" queue describe -k tasks spare
  receive() { cli "queue receive $1" queue receive -k tasks mail --max 5 --wait 30s; says 'map([.key, .payload, .attempt])'; receipt=$(jq -r .receipt out); }
  receive "a job"
  cli "queue extend" queue extend -k tasks mail "$receipt" --lease 2h; says 'map(.counted)'
  cli "queue retry" queue retry -k tasks mail "$receipt" --error busy --delay 1ms; says 'map(.counted)'
  receive "a retry"
  cli "queue ack" queue ack -k tasks mail "$receipt"; says 'map(.counted)'
  receive "the next job"
  cli "queue give-up" queue give-up -k tasks mail "$receipt" --error 'no address'; says 'map(.counted)'
  # The key's next job comes only once the letter is stored.
  run "queue work that fails" queue work -k tasks mail --limit 3 -- false
  # shellcheck disable=SC2016 # for the worker's shell
  run "queue work" queue work -k tasks other --until-empty --concurrency 2 --job-timeout 1m -- \
    sh -c 'echo "$STARLING_JOB_KEY $STARLING_JOB_KEY_BASE64 $STARLING_JOB_ACTION $STARLING_JOB_ATTEMPT ${STARLING_JOB_ID:+id} ${STARLING_JOB_RECEIPT:+receipt} $(cat)" >>worked'
  echo "output queue work: $(paste -sd, worked)"
  run "queue work until all is dead" queue work -k tasks mail --until-empty -- false
  cli "queue describe" queue describe -k tasks mail; says 'map([.backlog, .leased, .retrying, .dead, .failures, .lost])'
  cli "queue dead list" queue dead list -k tasks mail --limit 1; says 'map([.partition, .offset, .key, .attempts, .error, .event.payload])'
  cli "queue dead retry" queue dead retry -k tasks mail 0/1; says 'map(.changed)'
  cli "queue dead drop" queue dead drop -k tasks mail --all; says 'map(.changed)'

  cli "create compacted" keyspace create table -p 1 --compact
  cli "show compacted" keyspace show table; says 'map(.compacted)'
  prints "update arrays" update -k table lamp --initial '{"city":"Oslo","tags":["old"]}' --initial-ttl 1h --remove tags=old --append tags=red \
    --include tags=red --add stock=2 --if-not-equal city=Bergen
  run "update if equal, but different" update -k table lamp --if-equal city=Bergen --add stock=1
  cli "update under an id" update -k table lamp --if-equal city=Oslo --add stock=1 --repeat 00000000000000ab-2; says 'map(.payload)'
  cli "update under that id again" update -k table lamp --if-equal city=Oslo --add stock=1 --repeat 00000000000000ab-2; says 'map(.payload)'
  cli "index create of several fields" index create -k table by-place --field city --field '$.tags[*]'; says 'map([.field, .fields])'
  prints "query of several fields" query -k table by-place Oslo --from r --keys
  run "index drop of several fields" index drop -k table by-place
  cli republish republish -k table --prefix lamp; says 'map(.republished)'
  cli "stop compacting" keyspace alter table --no-compact; says 'map(.compacted == true)'
  printf 'id;price;sold\nx;1,5;true\n' >typed.csv
  run "import with types" import typed.csv -k table --key id --type price=number --decimal-mark comma
  prints "row with types" get -k table x --raw
  run "import with inferred types" import typed.csv -k table --key id --infer-types --decimal-mark comma
  prints "row with inferred types" get -k table x --raw
  run "export with revisions" export -k bank --prefix bob -o bank.jsonl
  cp bank.jsonl out; last="export file with revisions"; shape "$last"; says 'map(.revision // empty)'
  cli "erase what exists in part" erase -k table x nothing; says 'map(.existed)'
  run "restore and repeat erasures" backup restore shop-backups -k shop --as shop-copy --repeat-erasures
  run "drop of the restored keyspace" keyspace drop shop-copy --yes
  cli "ring rebalance" ring rebalance --dry-run
  cli "user logins" user logins optional
  code setup "$STARLING_BIN" setup --dir made/setup --cluster orders --admin ann --nodes-per-host 2 192.0.2.1@a 192.0.2.2@b 192.0.2.3@c
  find made/setup -type f ! -name '.*' | sed 's/^/file /'
}

routes_of_44247ab3() {
  local db=/v1/keyspaces/tasks queue=/v1/keyspaces/tasks/queues/web json='Content-Type: application/json' steps
  steps='{"steps":[{"action":"put","keyspace":"bank","key":"eve","payload":"one","headers":[["h","v"]],"ttl":"1h","if_absent":true},
    {"action":"append","keyspace":"bank","key":"moves","events":[{"payload":"one"},{"json":2}]},
    {"action":"update","keyspace":"bank","key":"ada","merge":{"city":"Oslo"},"if_revision":0},{"action":"delete","keyspace":"bank","key":"bob","if_exists":true},
    {"action":"check","keyspace":"bank","key":"closed","if_absent":true},{"action":"read","keyspace":"streams","key":"a#2"}]}'
  http transaction /v1/transaction -H "$json" -H 'Idempotency-Key: first' -d "$steps"; says 'map(.steps[] | [.revision, .payload])'
  http "transaction, repeated" /v1/transaction -H "$json" -H 'Idempotency-Key: first' -d "$steps"; says 'map(.steps[] | [.revision, .payload])'
  http "transaction, other steps" /v1/transaction -H "$json" -H 'Idempotency-Key: first' -d "${steps/Oslo/Bergen}"
  http "transaction, conflict" /v1/transaction -H "$json" -d '{"steps":[{"action":"check","keyspace":"bank","key":"eve","if_absent":true}]}'
  says 'map([.code, .step, .key])'
  http "transaction, rejected" /v1/transaction -H "$json" -d '{"steps":[{"action":"update","keyspace":"bank","key":"ada","add":{"n":1},"max":{"n":-1}}]}'
  says 'map([.code, .step, .key])'

  # verdict NAME [MORE FIELDS]: on the job that comes next.
  verdict() {
    http "receive for $1" "$queue/receive?max=5&wait_ms=30000" -X POST; says 'map(.jobs[] | [.key, .payload, .attempt])'
    http "settle by $1" $queue/settle -H "$json" -d "$(jq -c "{verdicts: [.jobs[] | {receipt, verdict: \"$1\", ${2:-}}]}" out)"; says 'map(.counted)'
  }
  http "create queue" "$queue?mode=create" -X PUT -H "$json" -d '{"lease_ms":3600000,"attempts":3,"backoff_ms":1,"backoff_ms_max":1,"unfinished_max":50}'
  http "create queue, but with other settings" "$queue?mode=create" -X PUT -H "$json" -d '{"attempts":4}'
  http "alter queue" "$queue?mode=alter" -X PUT -H "$json" -d '{"paused":false}'
  http "no such queue" $db/queues/nothing; says 'map(.code)'
  verdict release
  verdict retry 'error: "busy", delay_ms: 1'
  verdict give_up 'error: "no address"'
  verdict ack
  verdict extend 'lease_ms: 7200000'
  http queue $queue; says 'map([.backlog, .dead, .failures])'
  http "dead letters" $queue/dead; says '[.. | .error? // empty]'
  http "retry dead letters" $queue/dead/retry -H "$json" -d '{"letters":[{"partition":0,"offset":0}]}'; says 'map(.changed)'
  http "drop no dead letter" $queue/dead/drop -H "$json" -d '{"letters":[{"partition":0,"offset":1}]}'; says 'map(.changed)'
  http "queues of a keyspace" $db/queues
  http queues /v1/queues
  http "drop queue" $queue -X DELETE

  db=/v1/keyspaces/catalogue
  http "create compacted" $db -X PUT -H "$json" -d '{"partitions":1,"compacted":true}'; says 'map(.compacted)'
  http "update by changes" "$db/keys/lamp?changes=true" -X PATCH -H 'Idempotency-Key: lamp' \
    -d '{"initial":{"city":"Oslo"},"if_not_equal":{"city":"Bergen"},"include":{"tags":["red"]},"add":{"stock":2}}'; says .
  http "update that differs" "$db/keys/lamp?add=stock=9" -X PATCH -H 'Idempotency-Key: lamp'
  grep -ioE '^starling-request-differs: true' headers | sed "s/.*/header $last: \L&/"
  http "update if equal, but different" "$db/keys/lamp?changes=true" -X PATCH -d '{"if_equal":{"city":"Bergen"},"add":{"stock":1}}'
  http "create index of several fields" $db/indexes/by-place -X PUT -H "$json" -d '{"fields":["city","$.tags[*]"]}'
  http "query of several fields" "$db/indexes/by-place/keys?value=Oslo&value=red"; says '[.. | .key? // empty]'
  http "query of another type" "$db/indexes/by-place/keys?value=7"
  http "drop index of several fields" $db/indexes/by-place -X DELETE
  http "changes once" "$db/changes?follow=false&once=true"; says 'map(select(.key).offset)'
  http hello /v1/hello
  grep -ioE '^starling-(cluster|time)' headers | sed "s/.*/header $last: \L&/"
  http "attempt within its limit" $db/keys/desk -X PUT -H "Starling-Until: $(($(date +%s) + 60))000" -H 'Starling-After: 1' -H 'Starling-Attempt: 0' -d one
  http "attempt after its limit" $db/keys/desk -X PUT -H 'Starling-Until: 1' -d two; says 'map(.code)'

  # The nodes measure queues only now and then.
  for _ in {1..600}; do
    for n in 1 2 3; do curl -s -m 60 "http://$(address $n)/metrics"; done >out
    ! grep -q '^starling_queue_backlog_jobs{' out || break
    sleep 0.1
  done
}

# This drops the index that has metrics, and makes the nodes drop their change logs, so it comes after everything that reads those.
purging_of_1b5acac8() {
  cli "index drop" index drop -k shop by-stock
  http "hurry erasures" /v1/erasures/hurry -X POST
  cli "erase now" erase --now; says 'map(.done)'
}

ring_of_3a4b8b1() {
  local json='Content-Type: application/json'
  cli "ring set, dry run" ring set 1 --weight 2 --dry-run
  cli "replication, dry run" keyspace alter k -r 2 --dry-run
  run "ring add of an unknown node" ring add 9
  run "ring remove of a needed node" ring remove 3 --dry-run
  run "ring replace by an unknown node" ring replace 3 9
  cli "ring throttle" ring throttle 50MiB
  run "ring set" ring set 1 --zone elsewhere --wait
  cli "ring status" ring status
  http ring /v1/ring
  http placement /v1/ring/placement
  http "ring change" "/v1/ring/changes?dry_run=true" -H "$json" -d '{"change":"set","node":1,"weight":2}'
  http throttle /v1/ring/throttle -X PUT -H "$json" -d '{"bytes_per_second":1000000}'
}

# Of the nodes that `failures` has stopped.
storage_of_3a4b8b1() {
  code "storage export" "$STARLING_BIN" --json storage export --data-dir="$home"/node-{1,2,3}/data -o rescue; shape "storage export"
  code "storage dump logs" "$STARLING_BIN" storage dump logs --data-dir "$home/node-1/data"
}

metrics() {
  echo 'order/7:paid' | kafka -P -t default -K : -X partitioner=murmur2_random; echo "exit Kafka produce: $?"
  kafka -C -t default -e -q -J | jq -c 'select(.key == "order/7")' >out; last=Kafka; says 'map([.partition, .payload, (.headers | index("starling.stamp") != null)])'
  kafka -C -t k.debezium -e -q >out; last=Debezium; shape $last; says 'map(.op)'
  for _ in 1 2 3; do for n in 1 2 3; do curl -s -m 60 "http://$(address $n)/metrics"; done; sleep 1; done >out
  sed -n 's/^# TYPE /metric /p' out
  awk -F'[{,]' '/^[a-z].*\{/ { for (n = 2; n <= NF; n++) if (split($n, pair, "=") > 1) print "label " $1 " " pair[1] }' out
  grep -oE '^[a-z_]+\{(protocol|holds|state)="[a-z_]+"' out | sed 's/^/series /'
}

failures() {
  "$CLUSTER" kill 3 >/dev/null
  run "wait for a dead node" status --wait-dead 1
  run "status with a node down" status
  code "too few replicas" "$STARLING_BIN" --connect "$(address 1)" --tls "$home/tls" --timeout 3s put a 1 --level all
  "$CLUSTER" down
  code "no node" "$STARLING_BIN" --connect "$(address 1)" --tls "$home/tls" --timeout 1s status
  local data=$home/node-1/data kind
  code "storage verify" "$STARLING_BIN" --json storage verify --data-dir "$data"; shape "storage verify"
  code "storage repair" "$STARLING_BIN" --json storage repair --data-dir "$data"; shape "storage repair"
  for kind in wal changes hints tables manifest state identity; do code "storage dump $kind" "$STARLING_BIN" storage dump $kind --data-dir "$data"; done
  code "no data directory" "$STARLING_BIN" storage verify --data-dir nowhere
}

# Releases up to 1b5acac8 have recorded a key's replicas by the hashed placement, which a cluster of their format must still have.
hashed_placement() {
  "$CLUSTER" clean >/dev/null
  STARLING_NODE_ARGS="--set cluster.format_max=4" "$CLUSTER" up >/dev/null
  cli "ring of a key" ring order/7; says 'map([.partition, .home_replicas])'
}
