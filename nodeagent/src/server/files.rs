//! `/logs/PATH`: the files of the folder that contains the logs of the pods, which is `/var/log` on an installed node.

use std::fmt::Write as _;
use std::io;
use std::path::{Path, PathBuf};

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use http::{StatusCode, header};
use tokio::io::AsyncReadExt;
use tokio_util::io::ReaderStream;
use values::percent::{self, AsciiSet};

use super::reply::HttpRefusal;

/// The folder or the file at a path.
pub enum PathContent {
    /// The sorted names in a folder. Those of folders end with a slash.
    Folder(Vec<String>),
    /// An open file and its length.
    File(std::fs::File, u64),
}

/// Lists a folder or sends a file.
pub async fn serve(root: PathBuf, path: String) -> Result<Response, HttpRefusal> {
    let wanted = path.clone();
    let search = tasks::spawn_blocking(move || find(&root, &wanted));

    match search.await.map_err(io::Error::other)? {
        Ok(PathContent::Folder(names)) => {
            let kind = [(header::CONTENT_TYPE, "text/html; charset=utf-8")];
            Ok((kind, page(&path, &names)).into_response())
        }
        Ok(PathContent::File(file, length)) => {
            // The file may grow while it is sent.
            let content = ReaderStream::new(tokio::fs::File::from_std(file).take(length));

            let headers = [
                (header::CONTENT_TYPE, "text/plain; charset=utf-8".to_owned()),
                (header::CONTENT_LENGTH, length.to_string()),
            ];

            Ok((headers, Body::from_stream(content)).into_response())
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Err(HttpRefusal::not_found("404 page not found\n"))
        }
        Err(error) => Err(HttpRefusal::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            error.to_string(),
        )),
    }
}

/// Opens what a path names, unless that is outside of `root`.
pub fn find(root: &Path, path: &str) -> io::Result<PathContent> {
    let root = root.canonicalize()?;
    let found = root.join(path).canonicalize()?;

    // Pods can write to this folder through a hostPath volume. Their links must not reveal other files of the node.
    let kind = found.metadata()?;

    if !found.starts_with(&root) || !(kind.is_dir() || kind.is_file()) {
        return Err(io::ErrorKind::NotFound.into());
    }

    if kind.is_file() {
        let file = std::fs::File::open(&found)?;
        let length = file.metadata()?.len();
        return Ok(PathContent::File(file, length));
    }

    let mut names = Vec::new();

    for entry in found.read_dir()? {
        let entry = entry?;
        let slash = if entry.path().is_dir() { "/" } else { "" };
        names.push(format!("{}{slash}", entry.file_name().to_string_lossy()));
    }

    names.sort_unstable();
    Ok(PathContent::Folder(names))
}

/// The links begin at the root, because the server ignores whether the path of a folder ends with a slash.
fn page(path: &str, names: &[String]) -> String {
    let folder: String = path
        .split('/')
        .filter(|part| !part.is_empty())
        .map(|part| format!("{part}/"))
        .collect();

    let mut page =
        "<!doctype html>\n<meta name=\"viewport\" content=\"width=device-width\">\n<pre>\n".to_owned();

    for name in names {
        let text = name
            .replace('&', "&amp;")
            .replace('<', "&lt;")
            .replace('>', "&gt;");

        let _ = writeln!(
            page,
            "<a href=\"/logs/{}\">{text}</a>",
            escaped(&format!("{folder}{name}"))
        );
    }

    page + "</pre>\n"
}

fn escaped(path: &str) -> String {
    const LINK: &AsciiSet = &percent::keeping(b"-._~/");
    percent::encode(path, LINK)
}
