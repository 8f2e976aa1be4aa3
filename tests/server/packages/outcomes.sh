#!/bin/sh
# Functions for the scripts of this folder.

# ends CODE TEXT COMMAND…: the command has this exit code, and prints the text.
ends() {
    wanted=$1 text=$2 code=0
    shift 2
    output=$(mktemp)
    "$@" >"$output" 2>&1 || code=$?
    [ "$code" = "$wanted" ] && grep -qF -- "$text" "$output" && rm "$output" && return
    printf '%s\nwanted: %s %s\ngot: %s %s\n' "$*" "$wanted" "$text" "$code" "$(cat "$output")"
    exit 1
}

# new_key PATH [CURVE]: writes PATH.key and PATH.pub, as the checklist of a release says.
new_key() {
    openssl genpkey -algorithm EC -pkeyopt "ec_paramgen_curve:${2:-P-256}" -out "$1.key"
    openssl pkey -in "$1.key" -pubout -out "$1.pub"
}
