# shellcheck shell=bash source-path=SCRIPTDIR
# A temporary cluster of scripts/cluster, which is deleted when the script ends, and commands on it.
. "$(dirname "${BASH_SOURCE[0]}")/tools.sh"
need jq curl kcat
need_starling
CLUSTER=$(realpath "${CLUSTER:-$root/scripts/cluster}")
work=$(mktemp -d)
home=$work/cluster
# The caller's settings would reach the nodes and commands under test.
for variable in "${!STARLING_@}"; do [ "$variable" = STARLING_BIN ] || unset "$variable"; done
export STARLING_CLUSTER_DIR=$home STARLING_NODE_ARGS=
clean_up() { "$CLUSTER" clean >/dev/null 2>&1 || true; rm -rf "$work"; }
trap clean_up EXIT
trap 'exit 130' INT TERM

# shellcheck disable=SC2034 # for the scripts that source this; they exist only in the test data
shop_password=shop-test-password reports_password=reports-test-password

address() { cat "$home/node-$1/address"; }
# Runs a command at node $at, or at node 1.
starling() { "$STARLING_BIN" --connect "$(address "${at:-1}")" --tls "$home/tls" --timeout 60s "$@"; }
kafka() { timeout 120 kcat -b "$(cat "$home/node-${at:-1}/kafka")" "$@"; }
