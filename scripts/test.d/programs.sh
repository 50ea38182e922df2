# shellcheck shell=bash
# Builds Rust's test programs, and runs them as steps. Cargo itself would run one at a time.
# shellcheck disable=SC2154 # `root` is of tools.sh, and `logs` of steps.sh

PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-$(sed -n 's/^PROPTEST_RNG_SEED = "\(.*\)"/\1/p' "$root/.cargo/config.toml")}
export PROPTEST_RNG_SEED

compile_tests() { cargo test --locked --no-run --message-format=json-render-diagnostics "${@:2}" >"$1"; }

# build_tests ARGUMENT..: sets `programs` to lines of name, folder and path. The name is the folder, then the target or "unit".
build_tests() {
  local folder kind name path artifacts=$logs/artifacts.$BASHPID
  prepare "build $*" compile_tests "$artifacts" "$@"
  programs=$(<"$artifacts" sed -nE 's/.*"manifest_path":"([^"]*)\/Cargo.toml".*"kind":\["([a-z]*)"\].*"name":"([^"]*)".*"test":true\},"features".*"executable":"([^"]*)".*/\1\t\2\t\3\t\4/p' |
    while IFS=$'\t' read -r folder kind name path; do
      [ "$kind" != lib ] || name=unit
      printf '%s %s\t%s\t%s\n' "$(realpath --relative-to="$root" "$folder")" "$name" "$folder" "$path"
    done | sort)
}

# run_tests THREADS GREP-ARGUMENT..: runs the programs that grep selects, in turn. Fails if there is none.
# Tests whose names contain $skipping are left out. Each program may take $time_limit.
run_tests() {
  local name folder path selected
  selected=$(grep -E "${@:2}" <<<"$programs")
  while IFS=$'\t' read -r name folder path; do
    step "$name" env -C "$folder" timeout --verbose "${time_limit:-60m}" "$path" --show-output --test-threads "$1" \
      ${skipping:+--skip "$skipping"}
  done <<<"$selected"
}

# The workspace's packages as `name version (folder)`, one a line.
packages() { cargo tree --locked --quiet --workspace --prefix none --format '{p}' "$@" | grep -F " ($(pwd -P)/" | sort -u; }

# The folders of the crates that differ from main, committed or not, and of those that use them; one a line.
changed_crates() {
  local main files name folder
  main=$(git rev-parse --quiet --verify main || git rev-parse --quiet --verify origin/main || git rev-parse HEAD)
  files=$(git diff --name-only "$(git merge-base "$main" HEAD)"; git ls-files --others --exclude-standard)
  packages --depth 0 | while read -r name _ folder; do
    if grep -qE "^($(realpath --relative-to=. "${folder//[()]/}")/|Cargo\.(toml|lock)$)" <<<"$files"; then
      packages --edges all --invert "$name"
    fi
  done | sed -E 's|^[^(]*\(([^)]*)\).*|\1|' | sort -u | xargs -rd '\n' realpath --relative-to=.
}
