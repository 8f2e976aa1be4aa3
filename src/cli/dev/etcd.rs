//! The program `etcd` of envtest. It stores nothing itself: it owns the data directory in which the program
//! `kube-apiserver` keeps its store, and says that it is healthy.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Arg, ArgAction, ArgMatches, Command};
use command::failure::{Failure, FailureCode, FailureContext};

/// The page with the path of the data directory.
const DIRECTORY: &str = "/kontiki/data-dir";
/// How long a client may take to send its request, or to read the response.
const CLIENT_MAX: Duration = Duration::from_secs(5);
/// Longest request or response.
const BYTES_MAX: u64 = 16 * 1024;

/// Flags that are accepted because tests pass them. There is nothing that they could change.
const WITHOUT_EFFECT: [&str; 13] = [
    "advertise-client-urls",
    "auto-compaction-retention",
    "initial-advertise-peer-urls",
    "initial-cluster",
    "initial-cluster-state",
    "listen-peer-urls",
    "log-level",
    "logger",
    "max-request-bytes",
    "name",
    "quota-backend-bytes",
    "snapshot-count",
    "unsafe-no-fsync",
];

pub(super) fn run() -> Result<(), Failure> {
    let matches = command().get_matches();

    let urls = matches
        .get_one::<String>("listen-client-urls")
        .expect("it has a default");

    let dir = matches.get_one::<PathBuf>("data-dir").expect("it has a default");
    std::fs::create_dir_all(dir).step(&format!("cannot create {}", dir.display()))?;
    let dir = std::fs::canonicalize(dir).step(&format!("cannot use {}", dir.display()))?;
    let mut listeners = Vec::new();

    for url in urls.split(',') {
        let address = address(url)?;

        let listener = TcpListener::bind(address).map_err(|error| {
            Failure::new(FailureCode::Conflict, format!("cannot listen on {address}")).why(error)
        })?;

        listeners.push(listener);
    }

    std::thread::scope(|scope| {
        for listener in &listeners {
            scope.spawn(|| serve(listener, &dir));
        }
    });

    Ok(())
}

fn command() -> Command {
    let text = |name: &'static str| Arg::new(name).long(name);
    let urls = text("listen-client-urls").default_value("http://localhost:2379");

    let dir = text("data-dir")
        .default_value("default.etcd")
        .value_parser(clap::value_parser!(PathBuf));

    Command::new("etcd")
        .about("Stands in for etcd in tests of operators; kontiki keeps the data.")
        .arg(urls.help("URL to listen on; several are separated by commas"))
        .arg(dir.help("Directory for the data of kube-apiserver"))
        .args(without_effect(&WITHOUT_EFFECT))
}

/// Flags that are accepted with any value, several times.
pub(super) fn without_effect(names: &[&'static str]) -> Vec<Arg> {
    let flag = |name: &&'static str| {
        Arg::new(*name)
            .long(*name)
            .num_args(0..=1)
            .action(ArgAction::Append)
            .help("Has no effect")
    };

    names.iter().map(flag).collect()
}

/// The flags without effect that were given.
pub(super) fn given<'a>(matches: &ArgMatches, names: &[&'a str]) -> Vec<&'a str> {
    let is_given = |name: &&&str| matches.value_source(name) == Some(clap::parser::ValueSource::CommandLine);
    names.iter().filter(is_given).copied().collect()
}

/// Host and port of a URL.
fn address(url: &str) -> Result<&str, Failure> {
    let address = url
        .trim()
        .strip_prefix("http://")
        .map(|rest| rest.split('/').next().unwrap_or_default());

    address.filter(|address| address.contains(':')).ok_or_else(|| {
        Failure::new(FailureCode::Usage, format!("cannot use the URL {url}"))
            .why("it does not have the form http://HOST:PORT")
    })
}

fn serve(listener: &TcpListener, dir: &Path) {
    std::thread::scope(|scope| {
        for stream in listener.incoming().flatten() {
            // A client that leaves early needs no response.
            scope.spawn(move || drop(respond(stream, dir)));
        }
    });
}

fn respond(mut stream: TcpStream, dir: &Path) -> std::io::Result<()> {
    stream.set_read_timeout(Some(CLIENT_MAX))?;
    stream.set_write_timeout(Some(CLIENT_MAX))?;
    let mut lines = BufReader::new((&stream).take(BYTES_MAX)).lines();
    let first = lines.next().transpose()?.unwrap_or_default();

    // The client may not see the response if the connection is closed before its request was read.
    for line in lines {
        if line?.is_empty() {
            break;
        }
    }

    let (status, body) = match first.split(' ').nth(1).unwrap_or_default() {
        "/health" => ("200 OK", r#"{"health":"true","reason":""}"#.to_owned()),
        DIRECTORY => ("200 OK", dir.display().to_string()),
        _ => ("404 Not Found", "404 page not found\n".to_owned()),
    };

    let length = body.len();

    write!(
        stream,
        "HTTP/1.1 {status}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}"
    )
}

/// The data directory that the program at a URL owns.
pub(super) fn data_dir(url: &str) -> Result<PathBuf, Failure> {
    let address = address(url)?;

    let asked = || -> std::io::Result<String> {
        let mut stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(CLIENT_MAX))?;
        write!(stream, "GET {DIRECTORY} HTTP/1.1\r\nHost: {address}\r\n\r\n")?;
        let mut answer = String::new();
        stream.take(BYTES_MAX).read_to_string(&mut answer)?;
        Ok(answer)
    };

    let answer = asked().step(&format!("cannot ask {url} for its data directory"))?;

    let found = answer
        .split_once("\r\n\r\n")
        .filter(|_| answer.starts_with("HTTP/1.1 200 "));

    found.map(|(_, path)| PathBuf::from(path)).ok_or_else(|| {
        Failure::new(FailureCode::Usage, format!("cannot use the store at {url}"))
            .why("kontiki stores its data itself and cannot use a real etcd")
            .fix("start the program etcd in the directory that `kontiki dev assets` prints")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_help_names_the_flag_that_envtest_looks_for() {
        let help = command().render_help().to_string();

        assert!(
            help.lines()
                .any(|line| line.trim_start().starts_with("--unsafe-no-fsync")),
            "{help}"
        );
    }

    #[test]
    fn a_server_tells_its_data_directory_and_its_health() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let url = format!("http://{}", listener.local_addr().expect("an address"));
        std::thread::spawn(move || serve(&listener, Path::new("/tmp/data")));
        assert_eq!(data_dir(&url).expect("an answer"), Path::new("/tmp/data"));
        assert!(data_dir("https://localhost:1").is_err());
    }
}
