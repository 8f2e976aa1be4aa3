#!/bin/sh
# Entry point for developers. It starts the program that does the work of each verb.
set -eu
cd "$(dirname "$0")"

# tests/runner/stages.py says what each stage runs.
run_tests() {
    . .ci/lib
    have python3 || sh .ci/deps lint

    use_go
    export KONTIKI_CACHE="$cache"
    export RUSTC_WORKSPACE_WRAPPER="$PWD/.ci/clippy"
    # Programs in Go, such as kubectl and the compiler, spend a third of their short lives on collecting garbage.
    export GOGC=800 GOMEMLIMIT=1GiB

    exec python3 -B tests/runner "$@"
}

case "${1:-help}" in
    up) shift; exec sh examples/up "$@" ;;
    down) shift; exec sh examples/down "$@" ;;
    test) shift; run_tests "$@" ;;
    bench) shift; exec sh benches/run "$@" ;;
    package) shift; exec sh packaging/build "$@" ;;
    sign) shift; exec sh packaging/sign "$@" ;;
    publish) shift; exec sh packaging/publish "$@" ;;
    lint) shift; exec sh tests/lint "$@" ;;
    tables) shift; exec python3 proto/k8s/generate/run "$@" ;;
    *)
        cat <<'USAGE'
usage: ./x up            install missing packages, build, and start a one-node cluster with an example application
       ./x down          delete this cluster
       ./x test          run the tests that need no root; `./x test --list` shows the stages and the other tiers
       ./x test changed  run the tests that your changes can affect
       ./x bench         measure the cost of each operation
       ./x package       build the packages for users: .deb, .rpm, an archive and a container image
       ./x sign KEY      sign them with a private key
       ./x publish TAG   upload them as a release on GitHub
       ./x lint [--fix]  check formatting, lints, dependencies and repository rules
       ./x tables        generate the tables of the API from upstream's source tree; with a release, report what it changes
USAGE
        [ "${1:-help}" = help ] || exit 2
        ;;
esac
