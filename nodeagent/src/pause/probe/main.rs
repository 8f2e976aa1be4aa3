//! The program of the probe image. build.rs compiles this file alone.
//!
//! ```text
//! probe answer PORT WORD           sends the word and 16 KiB of spaces to each connection
//! probe ask FILE SECONDS STEP…     repeats each step until it succeeds or the time has passed
//!     connect=ADDRESS:PORT=WORD    connects, and expects that answer unless the word is empty
//!     resolve=NAME=ADDRESS,…       expects these addresses for the name
//! ```
//!
//! `ask` writes `INDEX ERROR` for each step that failed and then `done`, to the file and to stdout. Commands and nodes of
//! different versions rely on this interface: a change needs a new tag of the image.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, ToSocketAddrs as _};
use std::time::{Duration, Instant};

/// Several full packets, which a path with a wrong MTU drops.
const PADDING: usize = 16 << 10;
const ATTEMPT_MAX: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(100);
/// Characters of an error. Those of all steps must fit into a termination message of 4 KiB.
const ERROR_MAX: usize = 40;

fn main() -> io::Result<()> {
    let words: Vec<String> = std::env::args().skip(1).collect();

    match words.as_slice() {
        [verb, port, word] if verb == "answer" => answer(port.parse().map_err(io::Error::other)?, word),
        [verb, file, seconds, steps @ ..] if verb == "ask" => {
            let report = ask(
                Duration::from_secs(seconds.parse().map_err(io::Error::other)?),
                steps,
            );

            io::stdout().write_all(report.as_bytes())?;
            std::fs::write(file, report)
        }
        _ => Err(io::Error::other(
            "usage: probe answer PORT WORD | probe ask FILE SECONDS STEP…",
        )),
    }
}

fn answer(port: u16, word: &str) -> io::Result<()> {
    // The first accepts both families; the second is for kernels without IPv6.
    let any = [IpAddr::from(Ipv6Addr::UNSPECIFIED), Ipv4Addr::UNSPECIFIED.into()];
    let listener = TcpListener::bind(any.map(|address| SocketAddr::new(address, port)).as_slice())?;
    writeln!(io::stdout(), "{}", listener.local_addr()?.port())?;
    let text = word.to_owned() + &" ".repeat(PADDING);

    for mut stream in listener.incoming().flatten() {
        // The client reports a connection that fails.
        let _ = stream
            .set_write_timeout(Some(ATTEMPT_MAX))
            .and_then(|()| stream.write_all(text.as_bytes()));
    }

    Ok(())
}

fn ask(time: Duration, steps: &[String]) -> String {
    let end = Instant::now() + time;

    let repeat = |step: &str| loop {
        match attempt(step) {
            Err(_) if Instant::now() < end => std::thread::sleep(PAUSE),
            result => return result,
        }
    };

    std::thread::scope(|scope| {
        let threads: Vec<_> = steps.iter().map(|step| scope.spawn(|| repeat(step))).collect();

        let failures = threads.into_iter().enumerate().filter_map(|(index, thread)| {
            let error = thread.join().expect("a step does not panic").err()?;
            Some(format!("{index} {error:.ERROR_MAX$}\n"))
        });

        failures.chain(["done\n".to_owned()]).collect()
    })
}

fn attempt(step: &str) -> Result<(), String> {
    match step.splitn(3, '=').collect::<Vec<_>>()[..] {
        ["connect", address, word] => connect(address, word),
        ["resolve", name, addresses] => resolve(name, addresses),
        _ => Err("unknown step".to_owned()),
    }
}

fn connect(address: &str, word: &str) -> Result<(), String> {
    let kind = |error: io::Error| match error.kind() {
        ErrorKind::WouldBlock => "connected, but large packets are lost".to_owned(),
        kind => kind.to_string(),
    };

    let address = address.parse().map_err(|_| "invalid address")?;
    let stream = TcpStream::connect_timeout(&address, ATTEMPT_MAX).map_err(kind)?;

    if word.is_empty() {
        return Ok(());
    }

    stream.set_read_timeout(Some(ATTEMPT_MAX)).map_err(kind)?;
    let mut answer = Vec::new();
    let size = word.len() + PADDING;
    stream.take(size as u64).read_to_end(&mut answer).map_err(kind)?;
    let is_right = answer.len() == size && answer.trim_ascii_end() == word.as_bytes();

    if is_right {
        Ok(())
    } else {
        Err("another program answers".to_owned())
    }
}

/// Uses the resolver of the C library, and so the resolv.conf of the pod, as an application does.
fn resolve(name: &str, expected: &str) -> Result<(), String> {
    let cause = |error: io::Error| {
        error
            .to_string()
            .rsplit(": ")
            .next()
            .unwrap_or_default()
            .to_lowercase()
    };

    let found: Vec<IpAddr> = (name, 0)
        .to_socket_addrs()
        .map_err(cause)?
        .map(|found| found.ip())
        .collect();

    match expected
        .split(',')
        .find(|address| !address.parse().is_ok_and(|address| found.contains(&address)))
    {
        Some(missing) => Err(format!("the answer lacks {missing}")),
        None => Ok(()),
    }
}
