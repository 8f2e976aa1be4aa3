//! Opens what a user names: standard input, a file, a directory, or an image of a local engine.

use std::fs::File;
use std::io::{ErrorKind, IsTerminal as _};
use std::path::Path;

use command::failure::{Failure, FailureCode};

use crate::engine::{self, ContainerEngine};
use crate::error::ArchiveError;
use crate::files::ArchiveFiles;
use crate::image::VerifiedImage;
use crate::names::{self, ImageLabel};
use crate::{formats, scan};

/// An archive or a directory whose files can be read in any order.
pub struct ImageArchive {
    files: ArchiveFiles,
    origin: String,
    /// The name by which an engine was asked. Podman would call the image of `hello:1` `localhost/hello:1`.
    name: Option<String>,
}

impl ImageArchive {
    /// Opens `-`, a path, or else the name of an image. With `engine`, the source is always an image of that engine. `progress`
    /// gets the number of bytes that are in the temporary copy.
    ///
    /// # Errors
    /// There is no such source, or it is no complete tar archive.
    pub fn open(
        source: &str,
        engine: Option<ContainerEngine>,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Self, Failure> {
        let path = Path::new(source);

        let is_absent = path
            .symlink_metadata()
            .is_err_and(|error| error.kind() == ErrorKind::NotFound);

        // The directory with the sources of an image often has its name.
        let is_other_directory = path.is_dir()
            && !["index.json", "oci-layout", "version"]
                .iter()
                .any(|file| path.join(file).exists());

        if engine.is_some() || (source != "-" && !names::is_path(source) && (is_absent || is_other_directory))
        {
            return Self::export(source, engine, progress);
        }

        let (origin, files) = match source {
            "-" if std::io::stdin().is_terminal() => {
                return Err(
                    Failure::new(FailureCode::Usage, "no image archive on standard input")
                        .fix("pipe an archive: docker save IMAGE | kontiki image push -"),
                );
            }
            "-" => (
                "the archive on standard input",
                scan::stream(Box::new(std::io::stdin()), progress),
            ),
            _ if path.is_dir() => (
                source,
                path.canonicalize()
                    .map(ArchiveFiles::Directory)
                    .map_err(ArchiveError::Read),
            ),
            _ => (
                source,
                File::open(path)
                    .map_err(ArchiveError::Read)
                    .and_then(|file| scan::file(file, progress)),
            ),
        };

        Ok(Self {
            files: files.map_err(|fault| fault.failure(origin))?,
            origin: origin.to_owned(),
            name: None,
        })
    }

    fn export(
        image: &str,
        engine: Option<ContainerEngine>,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Self, Failure> {
        // The name becomes an argument of another program.
        if !image.starts_with(|first: char| first.is_ascii_alphanumeric() || first == '[') {
            return Err(Failure::new(
                FailureCode::Usage,
                format!("{image:?} is not the name of an image"),
            ));
        }

        let engines = engine
            .as_ref()
            .map_or(&ContainerEngine::ALL[..], std::slice::from_ref);

        let (files, origin) = engine::export(engines, image, progress)?;

        let name = if let ImageLabel::Name(name) = ImageLabel::of_name(image) {
            Some(name)
        } else {
            None
        };

        Ok(Self { files, origin, name })
    }

    /// The source, for messages.
    pub fn origin(&self) -> &str {
        &self.origin
    }

    /// The images with their verified blobs, and warnings. `name` selects an image, or else names the only one. `progress` gets
    /// the number of verified bytes.
    ///
    /// # Errors
    /// The archive is damaged, exceeds a limit, or has no image for Linux with a name.
    pub fn images(
        &self,
        name: Option<&str>,
        progress: &mut dyn FnMut(u64),
    ) -> Result<(Vec<VerifiedImage>, Vec<String>), Failure> {
        formats::images(&self.files, name.or(self.name.as_deref()), progress)
            .map_err(|fault| fault.failure(&self.origin))
    }
}
