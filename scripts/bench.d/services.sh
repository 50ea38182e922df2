# The groups `selecting` and `fixtures` of scripts/bench, which sources this file. docs/internals/benchmarks.md has the methods.
# shellcheck shell=bash
# shellcheck disable=SC2154 # the variables are those of scripts/bench

selecting_jobs=200000
fixture_tests=20

selecting() { # task, number of values
  "$programs/starling-bench" selecting "$1" --values "$2" --connect "$(of_nodes address | paste -sd, -)" \
    --tls "$STARLING_CLUSTER_DIR/tls" --durability interval >"$work/report"
}
selecting_row() { selecting "$@"; row "$(cut -f 1 "$work/report")" "$(cut -f 2 "$work/report")"; }

# What the writes before have left in memory is no part of the figures.
work_after_restart() {
  local node
  for node in 1 2 3; do cluster kill $node >/dev/null; done
  for node in 1 2 3; do cluster restart $node >/dev/null; done
  cluster starling status --wait-alive 3 --wait-complete --timeout 5m >/dev/null
  selecting work $selecting_jobs
}

measure_selecting() {
  local rate memory
  selecting_row lateness $((seconds * 4000))
  new_cluster
  selecting_row filter "$keys"
  new_cluster
  work_after_restart
  rate=$(cut -f 2 "$work/report") memory=$(memory_kb RssAnon)
  new_cluster
  selecting_row schedule "$keys"
  work_after_restart
  row "jobs beside $keys that are due later: of the rate without" "$(ratio "$(cut -f 2 "$work/report")" "$rate")"
  row "memory of a node with $keys jobs that are due later: of that without" "$(ratio "$(memory_kb RssAnon)" "$memory")"
}

seconds_since() { awk "BEGIN { print $EPOCHREALTIME - $1 }"; }

measure_fixtures() {
  local application=$work/application began first
  cluster clean >/dev/null
  rm -rf "$application"
  "$tree/scripts/package" --binary "$programs/starling" --out "$application" >/dev/null
  "$tree/scripts/package" --clients --out "$application" >/dev/null
  cat >"$application/test_index.py" <<TEXT
import pytest

@pytest.mark.parametrize("number", range($((fixture_tests + 1))))
def test_index(starling_keyspace, number):
    starling_keyspace.create_index("by-city", "city")
    starling_keyspace.put("order", {"city": "Oslo"})
    assert [row.key for row in starling_keyspace.query("by-city", "Oslo")] == ["order"]
TEXT
  python3 -m venv "$application/venv"
  "$application/venv/bin/pip" install --quiet --disable-pip-version-check pytest
  run_tests() { (cd "$application" && env -u STARLING_BIN venv/bin/pytest -q "$1" >"$work/report") || die "$(cat "$work/report")"; }

  began=$EPOCHREALTIME
  "$application/venv/bin/pip" install --quiet --disable-pip-version-check "$application"/*.whl
  run_tests 'test_index.py::test_index[0]'
  row "from pip install to a first passed test, s" "$(seconds_since "$began")"
  began=$EPOCHREALTIME
  run_tests 'test_index.py::test_index[0]'
  first=$(seconds_since "$began") began=$EPOCHREALTIME
  run_tests test_index.py
  row "each further test with an index, s" "$(ratio "($(seconds_since "$began") - $first)" $fixture_tests)"
}
