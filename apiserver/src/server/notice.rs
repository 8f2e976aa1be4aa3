//! Tells the clients of a server for tests what is wrong with its flags.
//!
//! envtest discards the output of the server and the reason of its exit. It reads the namespace `default` until that exists,
//! logs the warnings in the response, and discards its errors. The error of any later request reaches the test.

use crate::filters::authentication::Origin;
use crate::resources::request::info::RequestInfo;
use crate::resources::status::{ApiError, ApiResult};
use crate::state::State;
use crate::state::context::Warnings;
use crate::state::switches::Notice;

/// Adds the notice to the response, or fails with it.
pub(super) fn announce(
    server: &State,
    origin: &Origin,
    info: &RequestInfo,
    warnings: &Warnings,
) -> ApiResult<()> {
    let Some(notice) = server.config.switches.notice.as_ref().filter(|_| origin.peer.is_some()) else {
        return Ok(());
    };
    let is_first_read = &*info.verb == "get" && &*info.path == "/api/v1/namespaces/default";
    match notice {
        Notice::Warning(text) | Notice::Refusal(text) if is_first_read => warnings.add(text.as_str()),
        Notice::Refusal(text) if info.is_resource => return Err(ApiError::BadRequest(text.clone())),
        Notice::Warning(_) | Notice::Refusal(_) => {}
    }
    Ok(())
}
