//! The client's side of `kontiki image push`: reads images from archives and from local container engines, verifies them, and
//! sends the blobs that a cluster lacks.
//!
//! An archive is untrusted. Nothing is unpacked, no file outside it is read, and the memory does not depend on its size. The crate
//! defines no flags, and the caller provides the connection.
//!
//! A push has three steps: open an [`ImageArchive`], verify its images into [`VerifiedImage`]s, and give each to [`upload::push`].
//!
//! | Modules | Responsibility |
//! |---|---|
//! | `source`, `engine`, [`ctr`] | open the archive that the user names, or have a container engine export it |
//! | `scan`, `compression`, `files` | list the entries of an archive, and read them by name |
//! | `formats`, [`names`] | find the images in an archive, and their names |
//! | `image` | collects the blobs of an image, and verifies their digests |
//! | [`upload`] | sends the missing blobs, and commits the name |
//! | `error` | the reasons for which an archive is refused |

mod compression;
pub mod ctr;
mod engine;
mod error;
mod files;
mod formats;
mod image;
pub mod names;
mod scan;
mod source;
#[cfg(test)]
mod tests;
pub mod upload;

pub use engine::ContainerEngine;
pub use image::VerifiedImage;
pub use source::ImageArchive;
