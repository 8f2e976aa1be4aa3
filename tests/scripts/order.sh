#!/bin/bash
# Tests packaging/order/run with a small program in place of Kontiki, and its fallback with a stand-in for cargo.
set -eu
cd "$(dirname "$0")/../.."
. .ci/lib
[ "$(uname -m)" = x86_64 ] || { skip "functions are ordered only on amd64" && exit; }
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

cat >"$work/kontiki.rs" <<'END'
#[unsafe(no_mangle)] fn step_a() { print!("a") }
#[unsafe(no_mangle)] fn step_b() { print!("b") }
#[unsafe(no_mangle)] fn step_c() { print!("c") }
#[unsafe(no_mangle)] fn step_d() { print!("d") }

fn main() {
    match std::env::args().nth(1).as_deref() {
        Some("agent") => { step_d(); step_b(); step_d() }
        Some("server") => std::thread::spawn(|| { step_c(); step_b() }).join().unwrap(),
        _ => step_a(),
    }
}
END
rustc --edition 2024 -o "$work/plain" "$work/kontiki.rs" -C "link-arg=-Wl,--reproduce=$work/link.tar"

# shellcheck disable=SC2016
printed=$(packaging/order/run "$work/link.tar" "$work/ordered" '$KONTIKI version && $KONTIKI server && $KONTIKI agent')
[ "$printed" = acbdbd ] || die 1 "the recorded program printed $printed"
order=$(nm --numeric-sort "$work/ordered" | sed -n 's/.* step_//p' | tr -d '\n')
[ "$order" = dbca ] || die 1 "the functions have the order $order"
[ "$("$work/ordered" agent)" = dbd ] || die 1 "the ordered program does not work"

! packaging/order/run "$work/link.tar" "$work/refused" false || die 1 "a failed recording was accepted"
[ ! -e "$work/refused" ] || die 1 "a failed recording left a program"

# This cargo saves no objects, so the ordering fails also for root.
mkdir -p "$work/tools/bin"
for program in cargo kubectl; do ln -s /bin/true "$work/tools/bin/$program"; done
said=$(KONTIKI_CACHE=$work CARGO_TARGET_DIR=$work packaging/order/run 2>&1) || die 1 "there is no fallback: $said"
case $said in *"warning: the functions are not ordered"*) ;; *) die 1 "the fallback does not warn: $said" ;; esac
