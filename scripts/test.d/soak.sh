# shellcheck shell=bash
# The tier `soak`, the only one that draws new seeds. Property tests, the simulator, chaos, lives and fuzzing each get a fifth of its
# time, and finish the round that they have begun. Builds, the upgrade, the kept seeds, the slow linters and the third-party programs
# come on top. So do the minutes of `progress`, and the chaos of the clients for Python and TypeScript, which takes another fifth,
# and at least 20 s.
# shellcheck disable=SC2154 # `root`, `target`, `tools`, `failed_steps` and `cores` are of the other files

soak_seconds=3600

set_soak_duration() {
  local -A unit=([s]=1 [m]=60 [h]=3600)
  [[ $1 =~ ^([1-9][0-9]{0,5})([smh])$ ]] || die "'$1' is not a duration such as 90s, 30m or 8h"
  soak_seconds=$((BASH_REMATCH[1] * ${unit[${BASH_REMATCH[2]}]}))
}

# rounds SECONDS SEED COMMAND: passes it one seed after another. Ends at a failure, whose log the next round would replace.
rounds() {
  local end=$((SECONDS + $1)) seed=$2 before=$failed_steps
  while :; do
    "$3" $((seed++))
    [[ $SECONDS -lt $end && $failed_steps = "$before" ]] || break
  done
}

property_round() {
  progress seed "PROPTEST_RNG_SEED=$1"
  STARLING_WHOLE_SEARCHES=1 PROPTEST_RNG_SEED=$1 run_tests "$cores" -v '^(chaos/sim |node/cli nodes)'
}

simulation_round() {
  local profile sizes=(5 3 7) seeds="$(($1 * cores))..$((($1 + 1) * cores - 1))"
  for profile in all disk net clock queues calm ring topics expiry erasures jobs lists indexes machines; do
    step "sim $profile $seeds" "$target/sim/starling-chaos" sim --profile $profile --seeds "$seeds" --jobs "$cores" \
      --nodes "${sizes[$1 % 3]}"
  done
}

# Any 15 seeds in a row go through each fault at each distance.
simulated_progress() { # seed, trial
  STARLING_TRIAL_SEEDS=$1..$(($1 + 14)) cargo test --locked --profile sim -p starling-sim -p starling-storage \
    --features starling-sim/mutations --test seeds -- "trial::$2"
}

# Only a large change log shares its files with the tables.
life_round() {
  local sizes=(2 2 1024)
  step "life $1" "$target/debug/starling-chaos" life --seed "$1" --change-log-mib "${sizes[$1 % 3]}" \
    --python "$root/client/python/src" --interpreter "$tools/python-linters/bin/python" --typescript "$target/typescript-client"
}

# It stays after the run, for the command that repeats a failed life.
build_typescript_client() {
  "$tools/typescript-linters/node_modules/.bin/tsc" --project "$root/client/typescript" --noCheck --declaration false \
    --outDir "$target/typescript-client/dist" && cp "$root/client/typescript/package.json" "$target/typescript-client"
}

# These check the product and its dependencies once more, or need a tool that takes long to build.
slow_linters() {
  # Nothing is linked, so libFuzzer need not be built.
  step "fuzz targets" env CUSTOM_LIBFUZZER_PATH=/libunused.a \
    cargo clippy --locked --manifest-path fuzz/Cargo.toml --target-dir "$target" --all-features --keep-going -- -D warnings
  step "rustdoc of all crates" env RUSTDOCFLAGS="-D warnings" cargo doc --locked --workspace --keep-going --no-deps \
    --document-private-items --lib --bin starling --bin starling-bench
  step semver scripts/checks/semver
  step "recorder of the API" scripts/releases/test-rust-api
}

# Real processes, which mostly wait.
soak_real_nodes() { # seed, share
  local seed=$1 share=$2
  step "long runs of real nodes" cargo test --locked --workspace --test system soak::
  step "chaos $seed" "$target/debug/starling-chaos" run --seed "$seed" --duration "${share}s" --nemesis all
  step "machines $seed" "$target/debug/starling-chaos" run --seed "$seed" --duration 60s --nodes 6 --nemesis machine
  step "chaos of clients $seed" chaos/workers/run --seed "$seed" --duration $((share < 20 ? 20 : share))s \
    --workload puts,conditional,appends,updates,erasures,keyspaces,groups,queues,transactions
  prepare "build the client for TypeScript" build_typescript_client
  rounds "$share" "$seed" life_round
  step "moved data" scripts/checks/releases data-moved
  step upgrade scripts/checks/upgrade
  step "released clients" scripts/checks/releases clients-full
  step "slow clients" scripts/clients --slow
}

# Work of a fixed size that has no deadlines, so it can run beside the real nodes.
soak_computations() { # seed
  local seed=$1
  # The real nodes can leave this lane almost no processor time until they are done.
  time_limit=$((soak_seconds + 7200))s PROPTEST_RNG_SEED=$seed simulate --test faults --test seeds
  step "200 nodes" env STARLING_SEED="$seed" cargo test --locked --profile sim -p starling-sim -p starling-storage \
    --features starling-sim/mutations --test cluster soak::
  step "simulated progress past a silent node" simulated_progress "$seed" silent_node
  step "simulated progress past a stalled disk" simulated_progress "$seed" stalled_disk
  prepare "build the optimized simulator" cargo build --locked --profile sim --package starling-chaos
  slow_linters
}

build_fuzzers() { env -C fuzz cargo +nightly fuzz build --features node --sanitizer "${SANITIZER:-address}"; }

tier_soak() {
  local seed=${STARLING_SEED:-$EPOCHSECONDS} share=$(((soak_seconds + 4) / 5)) fuzzers=(fuzz/fuzz_targets/*.rs)
  progress seed "STARLING_SEED=$seed"
  # Cargo builds starling-chaos for the tests of its package.
  build_tests --workspace --test tripwire
  build_tests --workspace --tests
  need_starling
  # This step times requests, so nothing runs beside it. G26 assumes spare processor time, which unoptimized nodes do not leave.
  prepare "build the optimized node" cargo build --locked --profile quick --bin starling
  sync # Writing back the builds' files meanwhile could stall the disks of all nodes.
  step progress "$target/debug/starling-chaos" progress --program "$target/quick/starling"
  step size scripts/bench size --profile quick --keys 500000 --rounds 1
  lane when_idle soak_computations "$seed"
  lane when_idle prepare "build the fuzzers" build_fuzzers
  lane soak_real_nodes "$seed" $share
  wait
  rounds $share "$seed" property_round
  rounds $share "$seed" simulation_round
  step fuzzing scripts/fuzz $((share / ${#fuzzers[@]} + 1))
}
