#!/usr/bin/env bash
# How programs.txt was made, with the program (STARLING_BIN) and scripts/cluster (CLUSTER) of 4cc9b0f.
#   make-programs.sh >programs.txt
# shellcheck source-path=SCRIPTDIR source-path=SCRIPTDIR/..
. "$(dirname "$0")/../facts.sh"
"$CLUSTER" up >/dev/null || die "the cluster does not start"
{
  listed | accepted
  starling put first 1 >/dev/null # so that the change log has a second change
  commands_of_4cc9b0f
} </dev/null | sort -u
