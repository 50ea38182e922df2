# shellcheck shell=bash
# Runs steps, shows their progress, and counts their tests and their CPU time. A step that fails does not stop the others.
# shellcheck disable=SC2154 # `target` is of tools.sh

begin_steps() {
  mkdir -p "$target/test-logs"
  logs=$(mktemp -d "$target/test-logs/$(date +%Y%m%d-%H%M%S).XXX")
  : >"$logs/counts"
  failed_steps=0 # each lane counts its own
  # A line for each step: CPU seconds and name. Several runs can share the file, as those of .ci/run do.
  costs=${STARLING_TEST_COSTS:-$logs/costs}
  : >>"$costs"
  trap 'stop_children $$' EXIT
  trap 'exit 130' INT
  trap 'exit 143' TERM
}

# Background jobs ignore Ctrl-C, and test programs leave their nodes behind when they are killed.
stop_children() { # pid
  local child children
  children=$(cat /proc/"$1"/task/*/children 2>/dev/null) || true
  for child in $children; do
    kill -STOP "$child" 2>/dev/null || continue
    stop_children "$child"
    { kill "$child"; kill -CONT "$child"; } 2>/dev/null || true
  done
}

progress() { printf '%3d:%02d  %-7s %s\n' $((SECONDS / 60)) $((SECONDS % 60)) "$1" "$2"; }

# Prints how many tests passed, failed and were skipped, by a log of Rust's test harness or the last line of a script. A step
# that prints no counts is one test. The harness cannot skip at run time, so such a test prints "skipped: REASON" and passes.
counts_of() { # log, exit code
  awk -v code="$2" '
    /^---- .* stdout ----$/ { test = $2 }
    /^skipped: / && test { passed--; skipped++; test = "" }
    /^test result: / { passed += $4; failed += $6; skipped += $8; counted = 1 }
    { last = $0 }
    END {
      if (last ~ /^[0-9]+ passed, [0-9]+ failed/) { $0 = last; passed = $1; failed = $3; skipped = $5; counted = 1 }
      if (!counted && !code) passed = 1
      if (code && !failed) failed = 1
      print passed + 0, failed + 0, skipped + 0
    }' "$1"
}

# measure NAME COMMAND..: runs the command, and records its CPU time for `cost_of`. The time includes all processes that the
# command has waited for, but not the nodes that scripts/cluster leaves running in the background.
measure() {
  local TIMEFORMAT='%U %S' usage=$logs/usage.$BASHPID code=0
  # In a subshell, because `time` also counts any other child of its shell that ends meanwhile.
  (time "${@:2}" 2>&3 3>&-) 3>&2 2>"$usage" || code=$?
  name=$1 awk 'END { printf "%.0f %s\n", $1 + $2, ENVIRON["name"] }' "$usage" >>"$costs"
  rm "$usage"
  return $code
}

cost_of() { name=$1 awk 'substr($0, length($1) + 2) == ENVIRON["name"] { cpu = $1 } END { print cpu " s of CPU" }' "$costs"; }

# prepare NAME COMMAND..: a build or an installation, which shows its output and counts as no test.
prepare() {
  local started=$SECONDS
  progress start "$1"
  measure "$@" || return
  progress ok "$1 in $((SECONDS - started)) s, $(cost_of "$1")"
}

log_of() { echo "$logs/${1//[ \/]/-}.log"; }

# step NAME COMMAND..
step() {
  local log started=$SECONDS code=0 good bad left_out report
  log=$(log_of "$1")
  progress start "$1"
  measure "$@" >"$log" 2>&1 </dev/null || code=$?
  read -r good bad left_out < <(counts_of "$log" $code)
  echo "$good $bad $left_out $1" >>"$logs/counts"
  if [ "$bad" = 0 ]; then
    report=$(progress ok "$1: $good in $((SECONDS - started)) s, $(cost_of "$1")"
      grep -aE '^ *skipped: |: pin seed ' "$log" | indent || true)
  else
    failed_steps=$((failed_steps + 1))
    report=$(progress FAILED "$1, after $(cost_of "$1"): see $log"; excerpt "$log" | indent)
  fi
  printf '%s\n' "$report"
}

# What a failed step has said: from Rust's test harness, only its failures.
excerpt() {
  { sed -n '/^failures:$/,$p' "$1" | grep -a . || sed -E '/^ *(Checking|Compiling) /d' "$1"; } | tail -n 300
}

# The lines of a log that name its failed tests. The summary repeats them, because a CI service may keep only the end of the output.
failed_tests() { grep -asE '^ *(FAILED|ERROR) |^test .* FAILED$' "$1" | head -n 5 | cut -c 1-2000 || true; }

indent() { sed 's/^/                /'; }

count_failure() { echo "0 1 0 $1" >>"$logs/counts"; }

# lane COMMAND..: starts steps beside others. One that breaks off counts as a failure, so plain `wait` is enough.
lane() {
  (
    "$@" &
    wait $! || count_failure "$* broke off"
  ) &
}

# when_idle COMMAND..: with the processor time that nothing else wants. For a lane, whose priority stays low.
when_idle() {
  local own=$BASHPID
  { chrt --idle --pid 0 $own || renice -n 19 $own || true; } >/dev/null 2>&1
  "$@"
}

print_costliest_steps() {
  sort -rn "$costs" | awk '
    { total += $1 }
    NR <= 5 { rows = rows sprintf("%7d s  %s\n", $1, substr($0, length($1) + 2)) }
    END { printf "The steps took %d s of CPU. The costliest:\n%s", total, rows }'
}

end_steps() {
  local good bad left_out name
  echo
  print_costliest_steps
  echo
  while read -r good bad left_out name; do
    passed=$((passed + good)) failed=$((failed + bad)) skipped=$((skipped + left_out))
    [ "$bad" = 0 ] || { echo "FAILED: $name"; failed_tests "$(log_of "$name")" | indent; }
  done <"$logs/counts"
  conclude
}
