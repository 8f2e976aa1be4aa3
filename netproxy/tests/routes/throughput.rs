//! Measures the throughput and the CPU time of packets between nodes: without pods, through routes and through VXLAN. The
//! kernel does its work in the system calls of the sender and the receiver, which both belong to this process, so its CPU
//! time includes all of it.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike as _;

use crate::net::{Net, Underlay};

/// How long each connection sends, unless the variable `KONTIKI_SECONDS` has another value.
const SECONDS: f64 = 0.1;

/// The best of several rounds counts, because other work on the machine only makes them worse.
const ROUNDS: usize = 5;

struct Figure {
    gigabits: f64,
    /// Nanoseconds of CPU time per kilobyte.
    cost: f64,
}

#[test]
fn throughput_between_nodes() {
    let Some(net) = Net::new("fast", Underlay::V4) else {
        return;
    };

    let _routes = crate::start(&net);
    let mut lines = Vec::new();

    for (what, from, to) in [
        ("bare link, same network", "one", "two"),
        ("pods, routes", "pod-one", "pod-two"),
        ("bare link, router between", "one", "far"),
        ("pods, VXLAN", "pod-one", "pod-far"),
    ] {
        let rounds: Vec<Figure> = (0..ROUNDS).map(|_| measure(&net, from, to)).collect();
        let gigabits = rounds.iter().map(|figure| figure.gigabits).fold(0.0, f64::max);

        let cost = rounds
            .iter()
            .map(|figure| figure.cost)
            .fold(f64::INFINITY, f64::min);

        lines.push(format!("{what:28} {gigabits:6.2} Gbit/s {cost:6.0} CPU-ns/kB"));
        assert!(gigabits > 0.0, "{what}: nothing arrived");
    }

    show(&lines.join("\n"));
}

fn measure(net: &Net, from: &str, to: &str) -> Figure {
    let address = net.address(to, true);
    let listener = net.inside(to, || TcpListener::bind((address, 0)).expect("a free port"));
    let address = listener.local_addr().expect("the listener is bound");

    let receiving = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().expect("a connection");
        let mut buffer = vec![0; 1 << 18];
        let mut received = 0_u64;

        while let Ok(length @ 1..) = stream.read(&mut buffer) {
            received += length as u64;
        }

        received
    });

    let began = Instant::now();
    let used = cpu();
    net.inside(from, || send(address));
    let received = receiving.join().expect("the receiver ends with the connection") as f64;
    let seconds = began.elapsed().as_secs_f64();
    let used = cpu().saturating_sub(used);

    Figure {
        gigabits: received * 8.0 / seconds / 1e9,
        cost: used.as_nanos() as f64 / (received / 1e3),
    }
}

fn send(to: SocketAddr) {
    let seconds = std::env::var("KONTIKI_SECONDS")
        .ok()
        .and_then(|text| text.parse().ok());

    let duration = Duration::from_secs_f64(seconds.unwrap_or(SECONDS));
    let mut stream = TcpStream::connect(to).expect("the receiver listens");
    let buffer = vec![0; 1 << 18];
    let began = Instant::now();

    while began.elapsed() < duration {
        stream.write_all(&buffer).expect("the receiver reads");
    }
}

/// The CPU time of this process.
fn cpu() -> Duration {
    let usage = getrusage(UsageWho::RUSAGE_SELF).expect("every process has a usage");
    let micros = usage.user_time().num_microseconds() + usage.system_time().num_microseconds();
    Duration::from_micros(u64::try_from(micros).unwrap_or(0))
}

#[allow(clippy::print_stderr, reason = "the figures are the purpose")]
fn show(text: &str) {
    eprintln!("{text}");
}
