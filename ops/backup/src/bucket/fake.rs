//! An S3 server on the loopback address with one fault, for tests.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::Arc;

use object_store::aws::AmazonS3Builder;

use super::{Bucket, SILENCE_MAX, s3};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StoreFault {
    None,
    IgnoresRanges,
    /// The right bytes and their Content-Range, with the status 200.
    RangeWithStatusOk,
    /// The status 206 and the right Content-Range, with the whole object.
    RangeWithWholeBody,
    RangeWithoutHeader,
    RefusesRanges,
    /// The right headers, with the first bytes of the object.
    RangeFromStart,
    ListsNothing,
    ListsNoSizes,
    /// A missing object has the status 400.
    RefusesMissingObjects,
    AllowsOnlyWrites,
    RefusesDeletions,
}

struct FakeStore {
    fault: StoreFault,
    objects: BTreeMap<String, Vec<u8>>,
}

/// The status, further headers, and the body.
type FakeResponse = (u16, String, Vec<u8>);

/// Starts a server, and returns the URL of a folder in its bucket.
pub(crate) fn serve(fault: StoreFault) -> PathBuf {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let bucket = format!("fake-{}", address.port());

    let builder = AmazonS3Builder::new()
        .with_endpoint(format!("http://{address}"))
        .with_bucket_name("bucket")
        .with_access_key_id("test")
        .with_secret_access_key("test")
        .with_allow_http(true);

    let mut store = FakeStore {
        fault,
        objects: BTreeMap::new(),
    };

    std::thread::spawn(move || {
        for connection in listener.incoming().flatten() {
            store.serve(&connection);
        }
    });

    Bucket::register(&bucket, Arc::new(s3(builder, SILENCE_MAX).unwrap()));
    format!("s3://{bucket}/shop").into()
}

impl FakeStore {
    fn serve(&mut self, mut connection: &TcpStream) {
        let mut reader = BufReader::new(connection);
        let lines = (&mut reader).lines().map_while(Result::ok);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        let header = |name: &str| head.iter().find_map(|line| line.strip_prefix(name));

        let length = header("content-length: ").map_or(0, |length| length.parse().unwrap());
        let mut content = vec![0; length];

        // The client has aborted its upload.
        if head.is_empty() || reader.read_exact(&mut content).is_err() {
            return;
        }

        let words: Vec<_> = head[0].split(' ').collect();
        let target = words[1].trim_start_matches("/bucket").trim_start_matches('/');
        let name = target.split_once('?').map_or(target, |(name, _)| name);

        let (status, headers, body) = match words[0] {
            // An upload in pieces shows as an object until it is aborted. The store cannot complete one, or delete many objects.
            "POST" if target.contains("?uploads") => {
                self.objects.insert(name.to_owned(), Vec::new());
                let text =
                    "<InitiateMultipartUploadResult><UploadId>1</UploadId></InitiateMultipartUploadResult>";
                (200, String::new(), text.into())
            }
            "POST" => empty(400),
            "PUT" if target.contains("uploadId=") => empty(200),
            "PUT" => {
                self.objects.insert(target.to_owned(), content);
                empty(200)
            }
            _ if self.fault == StoreFault::AllowsOnlyWrites => empty(403),
            "DELETE" if self.fault == StoreFault::RefusesDeletions => empty(403),
            "DELETE" => {
                self.objects.remove(name);
                empty(204)
            }
            _ if target.starts_with('?') => self.list(target),
            _ => self.get(target, header("range: bytes=")),
        };

        let head = format!(
            "HTTP/1.1 {status} -\r\nconnection: close\r\netag: \"a\"\r\nlast-modified: Thu, 01 Jan 2026 00:00:00 GMT\r\n\
             {headers}content-length: {}\r\n\r\n",
            body.len()
        );

        // The client closes the connection once it has its range.
        let _ = connection.write_all(&[head.as_bytes(), &body].concat());
    }

    fn list(&self, query: &str) -> FakeResponse {
        let prefix = query
            .split(['?', '&'])
            .find_map(|one| one.strip_prefix("prefix="));
        let prefix = prefix.unwrap_or_default().replace("%2F", "/");
        let mut entries = String::new();

        for (name, content) in self.objects.iter().filter(|(name, _)| name.starts_with(&prefix)) {
            let bytes = match self.fault {
                StoreFault::ListsNothing => continue,
                StoreFault::ListsNoSizes => 0,
                _ => content.len(),
            };

            entries += &match name[prefix.len()..].split_once('/') {
                Some((folder, _)) if query.contains("delimiter=") => {
                    format!("<CommonPrefixes><Prefix>{prefix}{folder}/</Prefix></CommonPrefixes>")
                }
                _ => format!(
                    "<Contents><Key>{name}</Key><Size>{bytes}</Size>\
                     <LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
                ),
            };
        }

        let text = format!("<ListBucketResult>{entries}</ListBucketResult>");
        (200, String::new(), text.into_bytes())
    }

    fn get(&self, name: &str, range: Option<&str>) -> FakeResponse {
        let whole = match self.objects.get(name) {
            Some(content) => content.clone(),
            None if self.fault == StoreFault::RefusesMissingObjects => return empty(400),
            None => return empty(404),
        };

        let Some((first, last)) = range.and_then(|range| range.split_once('-')) else {
            return (200, String::new(), whole);
        };

        let first: usize = first.parse().unwrap();
        let last = last.parse().unwrap_or(usize::MAX).min(whole.len() - 1);

        if first > last {
            return empty(416);
        }

        let header = format!("content-range: bytes {first}-{last}/{}\r\n", whole.len());
        let part = whole[first..=last].to_vec();

        match self.fault {
            StoreFault::IgnoresRanges => (200, String::new(), whole),
            StoreFault::RangeWithStatusOk => (200, header, part),
            StoreFault::RangeWithWholeBody => (206, header, whole),
            StoreFault::RangeWithoutHeader => (206, String::new(), part),
            StoreFault::RefusesRanges => empty(400),
            StoreFault::RangeFromStart => (206, header, whole[..part.len()].to_vec()),
            _ => (206, header, part),
        }
    }
}

fn empty(status: u16) -> FakeResponse {
    (status, String::new(), Vec::new())
}
