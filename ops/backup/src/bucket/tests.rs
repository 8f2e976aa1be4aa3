//! Downloads from a server on the loopback address that fails in several ways.

use std::io::BufRead as _;
use std::net::{TcpListener, TcpStream};

use super::*;

const CONTENT: &[u8] = b"0123456789abcdefghijklmnopqrstuvwxyz";

/// What a server does with its nth request. It returns the tag of the object, how many bytes it sends, and whether it then
/// keeps the connection open; or `None` for the status 503.
type Behaviour = fn(usize) -> Option<(&'static str, usize, bool)>;

fn client_of(listener: &TcpListener) -> aws::AmazonS3Builder {
    aws::AmazonS3Builder::new()
        .with_endpoint(format!("http://{}", listener.local_addr().unwrap()))
        .with_bucket_name("backups")
        .with_access_key_id("test")
        .with_secret_access_key("test")
        .with_allow_http(true)
        // A limit for whole requests must have no effect.
        .with_config(aws::AmazonS3ConfigKey::Client(ClientConfigKey::Timeout), "1ns")
}

/// A bucket whose server has one object.
fn served(behaviour: Behaviour) -> Bucket {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let builder = client_of(&listener);

    std::thread::spawn(move || {
        let connections = listener.incoming().flatten().enumerate();

        let _open: Vec<TcpStream> = connections
            .filter_map(|(number, one)| answer(one, behaviour(number)))
            .collect();
    });

    let store = Arc::new(s3(builder, "1s").unwrap());
    Bucket::new(store.clone(), store).unwrap()
}

fn answer(mut connection: TcpStream, behaviour: Option<(&str, usize, bool)>) -> Option<TcpStream> {
    let head: Vec<String> = io::BufReader::new(&connection)
        .lines()
        .map_while(Result::ok)
        .take_while(|line| !line.is_empty())
        .collect();

    let Some((tag, length, stays)) = behaviour else {
        connection
            .write_all(b"HTTP/1.1 503 Busy\r\nconnection: close\r\ncontent-length: 0\r\n\r\n")
            .ok()?;

        return None;
    };

    let range = head.iter().find_map(|line| {
        line.strip_prefix("range: bytes=")?
            .split('-')
            .next()?
            .parse::<usize>()
            .ok()
    });

    let from = range.unwrap_or(0);
    let size = CONTENT.len();
    let status = if range.is_some() { 206 } else { 200 };

    let head = format!(
        "HTTP/1.1 {status} OK\r\nconnection: close\r\netag: \"{tag}\"\r\nlast-modified: Thu, 01 Jan 2026 00:00:00 GMT\r\n\
         content-length: {}\r\ncontent-range: bytes {from}-{}/{size}\r\n\r\n",
        size - from,
        size - 1
    );

    connection
        .write_all(&[head.as_bytes(), &CONTENT[from..size.min(from + length)]].concat())
        .ok()?;

    stays.then_some(connection)
}

fn read(mut reader: Box<dyn Read>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    reader.read_to_end(&mut bytes).map(|_| bytes)
}

#[test]
fn a_download_resumes_after_broken_and_silent_connections_and_an_outage() {
    let bucket = served(|number| (!(6..11).contains(&number)).then_some(("one", 4, number == 2)));
    assert_eq!(bucket.open(&"snapshot".into()).and_then(read).unwrap(), CONTENT);
}

#[test]
fn uploads_get_checksums_once_a_bucket_with_object_lock_has_asked_for_them() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let store = Arc::new(s3(client_of(&listener), SILENCE_MAX).unwrap());
    let mut bucket = Bucket::new(store.clone(), store).unwrap();
    bucket.connect_with_checksums = Some(with_checksums(client_of(&listener)));

    let serve = |mut connection: TcpStream| {
        let lines = io::BufReader::new(&connection).lines().map_while(Result::ok);

        let has_checksum = lines
            .take_while(|line| line != "body")
            .filter(|line| line.starts_with("x-amz-checksum-"))
            .count()
            > 0;

        let (status, text) = if has_checksum {
            (200, "")
        } else {
            (400, "needed with Object Lock")
        };

        let head = format!(
            "connection: close\r\netag: \"a\"\r\ncontent-length: {}",
            text.len()
        );

        write!(connection, "HTTP/1.1 {status} -\r\n{head}\r\n\r\n{text}").unwrap();
        has_checksum
    };

    let server = std::thread::spawn(move || {
        listener
            .incoming()
            .flatten()
            .take(3)
            .map(serve)
            .collect::<Vec<_>>()
    });

    for name in ["one", "two"] {
        bucket.put(&name.into(), b"body\n").unwrap();
    }

    assert_eq!(server.join().unwrap(), [false, true, true]);
}

#[test]
fn a_download_does_not_join_two_objects() {
    let bucket = served(|number| Some((if number == 0 { "one" } else { "two" }, 20, false)));
    let error = bucket.open(&"snapshot".into()).and_then(read).unwrap_err();

    assert!(
        error.to_string().contains("replaced during the download"),
        "{error}"
    );
}

#[test]
fn a_download_without_progress_ends() {
    let bucket = served(|_| Some(("one", 0, false)));

    let download = ObjectDownload::new(
        bucket.store.clone(),
        "snapshot".into(),
        Duration::from_millis(100),
    );

    assert!(
        bucket
            .runtime
            .block_on(download.into_stream().try_collect::<Vec<_>>())
            .is_err()
    );
}

#[test]
fn a_url_has_a_known_scheme_and_a_bucket() {
    for (url, is_valid) in [
        ("s3://backups", true),
        ("gs://backups/prod/eu/", true),
        ("s3:///prod", false),
        ("s3://key:secret@backups", false),
        ("az://backups/../other", false),
        ("https://backups.example", false),
    ] {
        assert_eq!(validate_url(url).is_ok(), is_valid, "{url}");
    }
}

#[test]
fn a_failed_upload_in_pieces_is_aborted() {
    let dir = fake::serve(fake::StoreFault::None);
    let large = vec![0; PIECE_BYTES + 1];

    for is_content_whole in [false, true] {
        let written = crate::files::write(&dir.join("a.snapshot"), &|file| {
            file.write_all(&large)?;
            file.write_all(&large[..1 << 20])?;
            assert_eq!(crate::files::list(&dir)?.len(), 1, "the upload has begun");

            if is_content_whole {
                Ok(())
            } else {
                Err(io::Error::other("interrupted"))
            }
        });

        assert!(written.is_err());
        assert!(crate::files::list(&dir).unwrap().is_empty());
    }
}
