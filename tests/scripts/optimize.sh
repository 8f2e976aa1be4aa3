#!/bin/bash
# Tests packaging/optimize with the real cargo and llvm-profdata, in a workspace of two small programs. It needs root.
set -eu
cd "$(dirname "$0")/../.."
. .ci/lib
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work"/{packaging/order,.ci,kontiki/src,benches/src}
cp -R .cargo rust-toolchain.toml "$work"
cp .ci/{lib,deps} "$work/.ci"
cp packaging/optimize "$work/packaging"
cd "$work"
unset CARGO_TARGET_DIR RUSTC_WORKSPACE_WRAPPER

# order.sh tests the ordering.
printf '%s\n' '#!/bin/sh' 'cargo build --verbose --profile dist -p kontiki' >packaging/order/run
chmod +x packaging/order/run
printf '%s\n' '[workspace]' 'members = ["kontiki", "benches"]' 'resolver = "3"' '[profile.dist]' 'inherits = "release"' >Cargo.toml
for name in kontiki benches; do printf '%s\n' '[package]' "name = '$name'" 'edition = "2024"' >"$name/Cargo.toml"; done

# Like a server, this runs until it gets SIGTERM, and then exits.
cat >kontiki/src/main.rs <<'END'
#[cfg(not(tokio_unstable))]
compile_error!("the flags of .cargo/config.toml are lost");

unsafe extern "C" { fn signal(number: i32, handler: extern "C" fn(i32)); fn pause(); }
extern "C" fn on_signal(_: i32) {}
#[unsafe(no_mangle)] #[inline(never)] fn step_trained() { println!("ready") }
#[unsafe(no_mangle)] #[inline(never)] fn step_other() { println!("other") }

fn main() {
    unsafe { signal(15, on_signal) };
    if std::env::args().nth(1).is_some() { step_trained() } else { return step_other() }
    unsafe { pause() }
}
END
cat >benches/src/main.rs <<'END'
use std::{io::Read, process::{Command, Stdio}};

fn main() {
    assert!(!std::path::Path::new("failing").exists());
    let mut server = Command::new(std::env::args().nth(2).unwrap()).arg("server").stdout(Stdio::piped()).spawn().unwrap();
    server.stdout.as_mut().unwrap().read_exact(&mut [0; 6]).unwrap();
    std::thread::sleep(std::time::Duration::from_millis(500));
    server.kill().unwrap();
}
END

said=$(packaging/optimize 2>&1) || die 1 "the build has failed: $said"
case $said in *-Cprofile-use=*) ;; *) die 1 "the build has used no profile: $said" ;; esac
[ "$(target/dist/kontiki)" = other ] || die 1 "the optimized program does not work"
grep -q step_trained target/profiled/kontiki.profdata || die 1 "the profile lacks the counts of a killed server"
! grep -q step_other target/profiled/kontiki.profdata || die 1 "the profile calls a function cold that has never run"

touch failing
said=$(packaging/optimize 2>&1) || die 1 "there is no fallback: $said"
case $said in *-Cprofile-use=*) die 1 "an earlier profile was used: $said" ;; esac
case $said in *"warning: there is no profile"*) ;; *) die 1 "the fallback does not warn: $said" ;; esac
