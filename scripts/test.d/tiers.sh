# shellcheck shell=bash
# What each tier of scripts/test needs and runs. Builds select the whole workspace, because with `-p` cargo picks other features
# for dependencies, and compiles them again.
# shellcheck disable=SC2154 # `target` is of tools.sh

cores=$(nproc)

tools_of() {
  echo cargo cc
  case $1 in
    lint) echo rustfmt clippy shellcheck python3 python3-venv python-linters node npm javascript-linters typescript-linters gofmt ;;
    system)
      echo curl jq kcat rsync faketime python3 python3-venv python-linters node npm typescript-linters javac
      # The tests that use these are skipped without root.
      [ "$EUID" != 0 ] || echo ip nft mkfs.ext4 ;;
    release)
      echo curl jq kcat faketime git git-history python3 python3-venv python-linters node npm typescript-linters
      echo dpkg fakeroot readelf systemd-analyze prometheus ;;
    clients) echo curl kcat git python3 python3-venv node npm go javac mvn chromium playwright openapi-tools minio kafka-clients ;;
    quick) echo rustfmt clippy git ;;
    soak)
      echo curl jq kcat faketime git git-history python3 python3-venv node npm go javac mvn make c++ postgresql
      echo python-linters typescript-linters chromium clippy nightly cargo-fuzz cargo-semver-checks ;;
  esac
}

# Tests of real processes mostly wait, and have deadlines. Those that only compute get the time that is left.
run_tiers() {
  local tier real=() simulated=() priority=()
  for tier; do
    case $tier in
      lint | default | quick | soak) in_turn "tier_$tier" ;;
      sim | bugs) simulated+=("tier_$tier") ;;
      *) real+=("tier_$tier") ;;
    esac
  done
  [ ${#real[@]} = 0 ] || priority=(when_idle)
  lane "${priority[@]}" in_turn "${simulated[@]}"
  [[ ${real[*]} != *release* ]] || lane when_idle step api scripts/checks/api
  lane run_real_tiers "${real[@]}"
  wait
}

# The tier `system` keeps the cores busy. The other two mostly wait, so they run beside each other.
run_real_tiers() {
  local tier
  [[ $* != *system* ]] || in_turn tier_system
  for tier; do [ "$tier" = tier_system ] || lane "$tier"; done
  wait
}

in_turn() {
  local part
  for part; do lane "$part"; wait $!; done
}

tier_default() {
  local with_sockets='^(client|node|node/cli) '
  build_tests --workspace --tests
  lane run_tests 3 "$with_sockets"
  lane run_tests "$cores" -v "$with_sockets"
  wait
}

# `--all-targets` leaves out the test programs of the other tiers.
clippy() {
  local command=(cargo clippy --locked --workspace --keep-going --features=starling-{cli,gossip,node,storage,wire}/fuzzing)
  "${command[@]}" --all-targets -- -D warnings &&
    "${command[@]}" --test={client,cluster,commands,faults,nodes,seeds,system,tripwire} -- -D warnings
}

old_scripts_parse() { printf 'scripts/%s\n' cluster bench check-dependencies fuzz | xargs -n 1 bash -n; }

tier_lint() {
  cargo fetch --locked --quiet
  lane step clippy clippy
  step format cargo fmt --all --check
  step "shell syntax" old_scripts_parse
  step scripts scripts/checks/lint
  step dependencies scripts/check-dependencies
  # Only `soak` builds the fuzzers, so CI would otherwise miss a stale lock file.
  step "lock file of the fuzzers" cargo update --manifest-path fuzz/Cargo.toml --workspace --locked
  step "APIs of the clients" scripts/checks/releases client-apis
  step "test runner" scripts/test.d/self-test
  wait
}

# The same build as the demo's.
build_starling() {
  [ -n "${STARLING_BIN:-}" ] || STARLING_PROFILE=debug prepare "build starling" scripts/cluster build
  need_starling
}

tier_system() {
  build_tests --workspace --lib --bins --test={client,commands,nodes,system,tripwire}
  run_tests 3 '^(bench |client client|node/cli (commands|nodes))'
  skipping=soak:: run_tests 2 '^chaos '
  step manual scripts/checks/docs
  # Cargo has built starling-chaos for the tests of its package.
  step "chaos of clients" chaos/workers/run --seed 1 --duration 28s \
    --workload puts,conditional,appends,updates,erasures,keyspaces,groups,queues,transactions
  step "doc tests" cargo test --locked --workspace --doc
}

tier_release() {
  build_starling
  lane step "stored data" scripts/checks/releases checksums data-in-place
  step programs scripts/checks/releases programs
  step "released clients" scripts/checks/releases clients
  step packages scripts/checks/packages
  step monitoring scripts/checks/monitoring
  wait
}

tier_clients() {
  build_starling
  step scenarios client/scenarios/run
  step clients scripts/clients --no-slow
}

# Both tiers share a build. A deliberate bug does nothing until a test switches it on.
simulate() {
  build_tests --profile sim -p starling-sim -p starling-storage --features starling-sim/mutations "$@"
  run_tests "$cores" .
}
tier_sim() { skipping=soak:: simulate --test cluster --test faults --test seeds; }
tier_bugs() { simulate --test mutations; }

tier_quick() {
  local crates
  step format cargo fmt --all --check
  step clippy clippy
  crates=$(changed_crates | paste -sd '|')
  if [ -z "$crates" ]; then
    echo "no crate differs from main: testing them all"
    crates='[^ ]+'
  fi
  build_tests --workspace --tests
  run_tests "$cores" "^($crates) unit"
}
