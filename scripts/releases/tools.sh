# shellcheck shell=bash
# What all checks begin with.
set -euo pipefail
export LC_ALL=C
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
# shellcheck disable=SC2034 # for the scripts that source this
{
  releases=$root/scripts/releases
  target=$(realpath -m "${CARGO_TARGET_DIR:-$root/target}")
  newest_release=44247ab3
}

die() { printf '%s: %s\n' "${0##*/}" "$*" >&2; exit 2; }

# shellcheck source=scripts/test.d/tools.sh
. "$root/scripts/test.d/tools.sh"

need_commit() {
  git -C "$root" rev-parse --quiet --verify "$1^{commit}" >/dev/null ||
    die "git has no commit '$1' here: a shallow clone needs 'git fetch --unshallow'"
}

# Sets STARLING_BIN to the absolute path of the program under test.
need_starling() {
  STARLING_BIN=$(realpath -m "${STARLING_BIN:-$target/debug/starling}")
  [[ -f $STARLING_BIN && -x $STARLING_BIN ]] ||
    die "$STARLING_BIN is not a program: run 'cargo build --locked --workspace', or name one in STARLING_BIN"
  export STARLING_BIN
}

passed=0 failed=0 skipped=0
pass() { passed=$((passed + 1)); }
fail() { echo "FAILED: $*"; failed=$((failed + 1)); }
skip() { echo "skipped: $*"; skipped=$((skipped + 1)); }
# is WHAT EXPECTED ACTUAL
is() { if [ "$2" = "$3" ]; then pass; else fail "$1: '$3', expected '$2'"; fi; }
# The last line of a check, and its exit code.
conclude() {
  echo "$passed passed, $failed failed, $skipped skipped"
  [ "$failed" = 0 ] && [ "$passed" -gt 0 ]
}
