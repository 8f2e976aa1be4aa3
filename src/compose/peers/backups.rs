//! The page for requests about backups, and its client. The query is the request as JSON in base64.

use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::de::DeserializeOwned;

use super::members::Members;
use crate::backup::request::Request;
use crate::backup::schedule::Backups;
use crate::failure::{Code, Failure, Step};

pub(super) const PATH: &str = "/kontiki/v1/backups";

pub(super) async fn page(query: &str, backups: Backups, dir: PathBuf) -> (u16, String) {
    let request =
        URL_SAFE_NO_PAD.decode(query).ok().and_then(|json| serde_json::from_slice::<Request>(&json).ok());
    let unknown = || {
        Failure::new(Code::Skew, "the server does not understand the request")
            .fix("use the kontiki program of the server")
    };
    let answered =
        tokio::task::spawn_blocking(move || request.ok_or_else(unknown)?.answer(&backups, &dir)).await;
    (
        200,
        serde_json::json!(answered.step("the request was interrupted").and_then(|answer| answer)).to_string(),
    )
}

impl Members {
    /// Sends a request about backups.
    pub async fn backups<T: DeserializeOwned>(&self, request: &Request) -> Result<T, Failure> {
        let query = URL_SAFE_NO_PAD.encode(serde_json::to_vec(request).step("cannot encode the request")?);
        let body = self.door().ask_once(&format!("{PATH}?{query}")).await?;
        serde_json::from_slice::<Result<T, Failure>>(&body).step("cannot read the answer of the server")?
    }
}
