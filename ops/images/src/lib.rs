//! The client's side of `kontiki image push`: reads images from archives and from local container engines, verifies them, and
//! sends the blobs that a cluster lacks.
//!
//! An archive is untrusted. Nothing is unpacked, no file outside it is read, and the memory does not depend on its size. The crate
//! defines no flags, and the caller provides the connection.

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
