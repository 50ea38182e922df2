# shellcheck shell=bash source-path=SCRIPTDIR
# What a cluster shows of its data. The same functions record it for a release, and compare it later.
. "$(dirname "${BASH_SOURCE[0]}")/cluster.sh"

# Keeps the named fields of each JSON line, so that later releases may add others.
fields() { jq -cS "{$1}" | sort; }
# Merges may drop all but the newest three versions of a key in `limited` at any time.
kept() { if [ "$1" = limited ]; then jq -cs 'group_by([.key, .key_base64])[] | .[-3:][]'; else cat; fi; }

version='stamp, action, payload, request'
settings='name, replication, write_level, read_level, durability, history_versions_max, history_age_ms_max'

# 4cc9b0f printed binary values in hex, later releases in base64.
hex_as_base64() {
  local line hex
  while IFS= read -r line; do
    if [[ $line =~ \{\"hex\":\"([0-9a-f]*)\"\} ]]; then
      hex=${BASH_REMATCH[1]}
      line=${line/"${BASH_REMATCH[0]}"/"{\"base64\":\"$(basenc -d --base16 <<<"${hex^^}" | base64 -w0)\"}"}
    fi
    printf '%s\n' "$line"
  done
}

# dump_4cc9b0f DIR KEYSPACE..: what that release could show, by commands that it had.
dump_4cc9b0f() {
  local to=$1 name key; shift
  mkdir -p "$to"
  starling --json keyspace list | jq -c 'if type == "array" then .[] else . end' | fields "$settings" >"$to/keyspaces.jsonl"
  for name; do
    starling --json scan -k "$name" | hex_as_base64 | fields "key, $version" >"$to/$name.values.jsonl"
    for key in versions deleted reborn binary late-versions; do
      starling --json history -k "$name" "$key" | jq -c --arg key "$key" '. + {$key}'
    done | kept "$name" | hex_as_base64 | fields "key, $version" >"$to/$name.history.jsonl"
  done
}

# dump_b07531b DIR KEYSPACE..: values, histories and logs.
dump_b07531b() {
  local to=$1 name; shift
  mkdir -p "$to"
  for name; do
    starling --json scan -k "$name" | fields "key, $version, headers, produced" >"$to/$name.values.jsonl"
    # The history of `recent` and the log of `default` expire, so they are not compared.
    [ "$name" = recent ] || starling export -k "$name" --history 2>/dev/null | jq -c 'select(.stamp)' | kept "$name" |
      fields 'key, key_base64, stamp, value, value_base64, deleted, headers, produced' >"$to/$name.history.jsonl"
    [ "$name" = default ] || starling --json changes "$name" --hidden | jq -c 'select(.offset)' |
      fields "partition, offset, key, $version, headers, produced, late, hidden, again" >"$to/$name.log.jsonl"
  done
}

# dump_cluster DIR CURSOR [OPTIONS OF KCAT]: settings, users, groups, what follows a cursor, and Kafka's view.
dump_cluster() {
  local to=$1 cursor=$2 group; shift 2
  starling --json keyspace list | fields "$settings, partitions, log_age_ms, log_bytes, conditional_only" >"$to/keyspaces.jsonl"
  starling --json user list | fields 'user, password, tokens, grants' >"$to/users.jsonl"
  for group in $(starling --json groups list | jq -r .group); do
    starling --json groups describe "$group" | jq -c --arg group "$group" '. + {$group}'
  done | fields 'group, keyspace, partition, offset, "end", lag' >"$to/groups.jsonl"
  starling --json changes orders --from "$cursor" | jq -c 'select(.offset)' | fields 'partition, offset, key, stamp' >"$to/after-cursor.jsonl"
  kafka "$@" -C -t clicks -e -q -J | fields 'partition, offset, key, payload, ts, headers' >"$to/clicks.kafka.jsonl"
}

# digest NAME: the number of lines and their checksum, for what is too long to keep.
digest() { cat >"$work/digested"; echo "$1: $(wc -l <"$work/digested") lines, $(sha256sum <"$work/digested" | cut -d' ' -f1)"; }

# digest_values KEYSPACE [ARGUMENTS OF SCAN]
digest_values() { starling --json scan -k "$@" | fields "key, $version" | digest "values of $1"; }
digest_log() {
  starling --json changes "$1" --hidden | jq -c 'select(.offset)' |
    fields "partition, offset, key, $version, late, hidden, again" | digest "log of $1"
}

# The keyspaces in the backup of 3a4b8b1. Its cluster has more, which were created later.
# shellcheck disable=SC2034 # for the scripts that source this
{
  backed_up_3a4b8b1=(orders ledger sessions clicks stream prices changelog trimmed plain topic log-only short short-topic small
    pair single imported large many again)
  later_3a4b8b1=(restored missed missed-topic)
}

# The key of a record without one begins with the id of its keyspace, which a restore changes.
without_keyspace_id() { sed 's/"key":"~[0-9a-f]\{8\}/"key":"~/'; }

# view_3a4b8b1 KEYSPACE VIEW: its `values`, its `history`, its `log`, or what `kafka` shows. Options of kcat are in $login.
login=()
view_3a4b8b1() {
  local event="key, $version, headers, produced, revision, continued, expires, expired" lasting=.
  case $1 in
    # Each replica compacts when it likes, and has lost another beginning of `trimmed`.
    prices | changelog) lasting='group_by([.partition, .key]) | map(max_by(.offset))' ;;
    trimmed) lasting='map(select(.key | startswith("new/")))' ;;
    # These were deleted after a backup had taken them, and a restore may bring them back.
    stream) [ "${way:-}" != restored ] || lasting='map(select(.partition != 0 or .offset >= 6))' ;;
  esac
  case $2 in
    values) starling --json scan -k "$1" | fields "$event" ;;
    history) starling export -k "$1" --history 2>/dev/null |
      jq -cS 'select(.stamp) | {key, key_base64, stamp, value, value_base64, deleted, headers, produced}' ;;
    log) starling --json changes "$1" --hidden | jq -csS "map(select(.offset)) | $lasting | .[] | {partition, offset, $event, late, hidden, again}" ;;
    kafka) kafka "${login[@]}" -C -t "$1" -e -q -J -X fetch.wait.max.ms=10 -X check.crcs=true |
      jq -csS "$lasting | .[] | {partition, offset, key, payload, ts, headers}" ;;
  esac | without_keyspace_id | sort | case $1 in large | many) digest "$2 of $1" | jq -R . ;; *) cat ;; esac
}

# groups_3a4b8b1 GROUP..
groups_3a4b8b1() {
  local group
  for group; do starling --json groups describe "$group" | fields "group: \"$group\", keyspace, partition, offset, \"end\", lag"; done
}
keyspaces_3a4b8b1() {
  starling --json keyspace list |
    fields "$settings, partitions, log_age_ms, log_bytes, conditional_only, topic, key_index, compacted, key_separator, ttl_ms, protected"
}
users_3a4b8b1() { starling --json user list | fields 'user, password, tokens, grants'; }
# after_cursor_3a4b8b1 CURSOR
after_cursor_3a4b8b1() { starling --json changes orders --from "$1" | jq -c 'select(.offset)' | fields 'partition, offset, key, stamp'; }
ring_3a4b8b1() {
  local name
  starling --json ring status | jq -cS '{throttle, members: [.members[] | {node, zone, weight, role}]}'
  for name in pair single; do starling --json ring --partitions -k $name | fields "keyspace: \"$name\", partition, home_replicas"; done
}

# The keyspaces in the backup of 1b5acac8. Its cluster has more, which were created later.
# shellcheck disable=SC2034 # for the scripts that source this
{
  backed_up_1b5acac8=(orders ledger sessions people visits clicks stream prices trimmed plain topic large long inherited restored)
  later_1b5acac8=(missed)
}

# view_1b5acac8 KEYSPACE VIEW: the views of 3a4b8b1 with the marks of erasures, and also the `places` of the events in its log, and
# its `indexes` with their rows. The generated keys of records are compared whole, because a restore now keeps them.
view_1b5acac8() {
  local event="key, $version, headers, produced, revision, continued, expires, expired, erased" lasting=. from=beginning
  case $1 in
    # Each replica compacts when it likes.
    prices) lasting='group_by([.partition, .key]) | map(max_by(.offset))' ;;
    # The end of its only batch shows that all offsets of the batch count.
    long) from=-3 ;;
  esac
  case $2 in
    values) starling --json scan -k "$1" | fields "$event" ;;
    history) starling export -k "$1" --history 2>/dev/null |
      jq -cS 'select(.stamp) | {key, key_base64, stamp, value, value_base64, deleted, headers, produced}' | sort ;;
    log) starling --json changes "$1" --hidden |
      jq -csS "map(select(.offset)) | $lasting | .[] | {partition, offset, $event, late, hidden, again}" | sort ;;
    places) starling --json changes "$1" --hidden | jq -c 'select(.offset)' | fields 'partition, offset, key, stamp' ;;
    kafka) kafka "${login[@]}" -C -t "$1" -o $from -e -q -J -X fetch.wait.max.ms=10 -X check.crcs=true |
      jq -csS "$lasting | .[] | {partition, offset, key, payload, ts, headers}" | sort ;;
    indexes) indexes_1b5acac8 "$1" ;;
  esac | case $1 in large) digest "$2 of $1" | jq -R . ;; *) cat ;; esac
}

# indexes_1b5acac8 KEYSPACE: for each index, the rows of a range of each type, in the order of the index. Then the definitions.
indexes_1b5acac8() {
  local index least
  for index in $(starling --json index list -k "$1" | jq -r .name | sort); do
    for least in '""' -1e99 false; do starling --json query -k "$1" "$index" "--from=$least"; done |
      jq -cS --arg index "$index" 'select(.key) | {$index, key, stamp, payload}'
  done
  starling --json index list -k "$1" | fields 'name, field, ready'
}

# The keyspaces that hold the entries of indexes are left out: a restore gives them other names.
keyspaces_1b5acac8() { keyspaces_3a4b8b1 | jq -c 'select(.name | startswith("_index.") | not)'; }

# The keyspaces of 44247ab3 that its cluster and its backup show alike. `accounts` and `transfers` were written again after the backup.
# shellcheck disable=SC2034 # for the scripts that source this
backed_up_44247ab3=(orders stock latest people inherited customers balances trimmed imported pair single)

# view_44247ab3 KEYSPACE VIEW: the views of 1b5acac8, and also the `last` event of each key in its log, and its `queues`.
view_44247ab3() {
  case $2 in
    # Each replica compacts when it likes.
    last) view_1b5acac8 "$1" log | jq -cs 'group_by(.key)[] | max_by(.offset)' ;;
    queues) queues_44247ab3 "$1" ;;
    *) view_1b5acac8 "$@" ;;
  esac
}

# queues_44247ab3 KEYSPACE: what each queue has stored, and its dead letters. The backlog is left out, because 44247ab3 counted locks in it.
queues_44247ab3() {
  local queue
  for queue in $(starling --json queue list -k "$1" | jq -r .queue | sort); do
    starling --json queue describe -k "$1" "$queue" | fields 'queue, retrying, dead, failures, lost,
      settings: (.settings | {from_latest, unordered, lease_ms, attempts, backoff_ms, backoff_ms_max, unfinished_max, paused})'
    starling --json queue dead list -k "$1" "$queue" | fields 'partition, offset, key, stamp, attempts, error, died, payload: .event.payload'
  done
}

# jobs_44247ab3 KEYSPACE QUEUE: works until the queue is empty, and prints the jobs. Those of a key are in the order in which they came.
jobs_44247ab3() {
  : >"$work/jobs"
  # shellcheck disable=SC2016 # for the worker's shell
  timeout 120 "$STARLING_BIN" --connect "$(address "${at:-1}")" --tls "$home/tls" --timeout 60s queue work -k "$1" "$2" --until-empty -- \
    sh -c 'echo "$STARLING_JOB_KEY $STARLING_JOB_ACTION $STARLING_JOB_ATTEMPT $STARLING_JOB_ID" >>"$0"' "$work/jobs" >/dev/null 2>&1 || return
  sort -sk1,1 "$work/jobs" | jq -cR 'split(" ") | {key: .[0], action: .[1], attempt: (.[2] | tonumber), id: .[3]}'
}

# The lag is left out, because 44247ab3 counted locks in it.
groups_44247ab3() {
  local group
  for group in billing latecomer; do
    starling --json groups describe $group | fields "group: \"$group\", keyspace, partition, offset, \"end\""
  done
}

# send_44247ab3 REQUEST: sends it under its id, and prints it with what a repetition must be answered.
# A request is JSON with an `id`, a `body`, and either the `method` and `path` of HTTP, or neither for `starling transaction`.
send_44247ab3() {
  local id method path body status=0
  { read -r id; read -r method; read -r path; read -r body; } < <(jq -r '.id, .method // "", .path // "", (.body | tojson)' <<<"$1")
  if [ -z "$method" ]; then
    starling --json transaction - --repeat "$id" <<<"$body" >"$work/answer" 2>/dev/null || status=$?
  else
    status=$(curl -s -m 60 -o "$work/answer" -w '%{http_code}' -X "$method" -H 'Content-Type: application/json' -H "Idempotency-Key: $id" \
      -d "$body" "http://$(address "${at:-1}")/v1/$path")
  fi
  jq -cs --argjson request "$1" --argjson status "$status" '$request + {$status, answer: [.[] | .steps[]? // .
    | {stamp, revision, payload, step, n} | with_entries(select(.value != null))]}' "$work/answer"
}

# torn_transfers [ACCOUNTS TRANSFERS]: prints what does not add up. The transfer CLIENT/NUMBER counts itself under that key, and moves 1
# from CLIENT/payer to CLIENT/payee.
torn_transfers() {
  starling --json scan -k "${1:-accounts}" >"$work/accounts"
  starling --json scan -k "${2:-transfers}" | jq -rs --slurpfile accounts "$work/accounts" 'map({key, n: (.payload | fromjson.n)})
    | (.[] | select(.n != 1) | "\(.key) has happened \(.n) times"),
      (. + ($accounts | map({key, n: (.payload | fromjson.n)})) | group_by(.key | split("/")[0])[]
        | (map(select(.key | test("/[0-9]+$"))) | length) as $count | (map({(.key | split("/")[1]): .n}) | add) as $n
        | select($n.payer != -$count or $n.payee != $count) | "\(.[0].key | split("/")[0]): \($n)")'
}

# eventually COMMAND..: repeats it until it succeeds, for up to two minutes.
eventually() {
  local deadline=$((SECONDS + 120))
  until "$@"; do
    [ $SECONDS -lt $deadline ] || return 1
    sleep 0.1
  done
}
# has_expiries KEYSPACE COUNT: whether its log has at least so many.
has_expiries() { starling --json changes "$1" | jq -es "map(select(.expired)) | length >= $2" >/dev/null; }

# pack FILE: the data directories, without what belongs to a process or only takes up room.
pack() {
  (cd "$home" && tar --sort=name --owner=0 --group=0 --numeric-owner --exclude=address --exclude=pid --exclude=spare --exclude=reserve \
    -cf - node-*/data) | gzip -9n >"$1"
}
