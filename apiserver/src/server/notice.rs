//! Tells the clients of a server for tests what is wrong with its flags.
//!
//! envtest discards the output of the server and the reason of its exit. It reads the namespace `default` until that exists,
//! logs the warnings in the response, and discards its errors. The error of any later request reaches the test.

use crate::filters::authentication::RequestOrigin;
use crate::resources::request::info::RequestInfo;
use crate::resources::status::{ApiError, ApiResult};
use crate::state::ApiServerState;
use crate::state::context::ResponseWarnings;
use crate::state::options::FlagNotice;

/// Adds the notice to the response, or fails with it.
pub(super) fn announce(
    server: &ApiServerState,
    origin: &RequestOrigin,
    info: &RequestInfo,
    warnings: &ResponseWarnings,
) -> ApiResult<()> {
    let Some(notice) = server
        .config
        .server_options
        .notice
        .as_ref()
        .filter(|_| origin.peer.is_some())
    else {
        return Ok(());
    };

    let is_first_read = &*info.verb == "get" && &*info.path == "/api/v1/namespaces/default";

    match notice {
        FlagNotice::Warning(text) | FlagNotice::Refusal(text) if is_first_read => warnings.add(text.as_str()),
        FlagNotice::Refusal(text) if info.is_resource => return Err(ApiError::BadRequest(text.clone())),
        FlagNotice::Warning(_) | FlagNotice::Refusal(_) => {}
    }

    Ok(())
}
