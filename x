#!/bin/sh
# Entry point for developers. It only dispatches to the scripts in .ci.
set -eu
cd "$(dirname "$0")"
case "${1:-help}" in
    up | down | test | bench | lint | package | tables)
        verb=$1
        shift
        exec sh ".ci/$verb" "$@"
        ;;
    *)
        cat <<'USAGE'
usage: ./x up            install missing packages, build, and start a one-node cluster with an example application
       ./x down          delete this cluster
       ./x test          run the tests that need no root; `./x test --list` shows the stages and the other tiers
       ./x test changed  run the tests that your changes can affect
       ./x bench         measure the cost of each operation
       ./x package       build the packages for users: .deb, .rpm, an archive and a container image
       ./x lint [--fix]  check formatting, lints, dependencies and repository rules
       ./x tables        generate the tables of the API from upstream's source tree; with a release, report what it changes
USAGE
        [ "${1:-help}" = help ] || exit 2
        ;;
esac
