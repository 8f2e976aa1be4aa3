//! The endpoints with which the administrator of `kontiki dev` saves the state of the cluster and returns to it.

use crate::resources::clock;
use crate::resources::status::{ApiError, ApiResult};
use crate::state::context::RequestContext;
use crate::state::saved::{DEFAULT, ResetRequest, START, SavedState, SavedStates, abandoned};
use json_tree::json;
use schema::Tree;
use std::sync::Arc;
use tokio::sync::oneshot;

/// The common beginning of their names.
pub(super) const PREFIX: &str = "dev/";
/// Longest name of a state: that of a label value.
const NAME_BYTES_MAX: usize = 63;

pub(super) async fn serve(context: &RequestContext, endpoint: &str) -> ApiResult<Tree> {
    context.check_administrator()?;

    let Some(saved) = &context.server.saved else {
        let text = "this server cannot save its state or return to one: only `kontiki dev` can; check which cluster the kubeconfig \
                    names";

        return Err(ApiError::BadRequest(text.into()));
    };

    let store = &context.server.store;

    let present = || SavedState {
        view: store.view(),
        time: clock::now(&context.server.env),
    };

    saved.keep_start(present).await;
    let name = name(context)?;

    match (
        context.method.as_str(),
        endpoint.strip_prefix(PREFIX).unwrap_or_default(),
    ) {
        ("GET", "states") => {
            Ok(json!({"items": saved.all().iter().map(|(name, state)| shown(name, state)).collect::<Tree>()}))
        }
        ("POST", "save") => {
            let name = name.unwrap_or(DEFAULT);
            let state = present();

            // The view may contain a part of a reset.
            if context.epoch.is_some_and(|epoch| !store.is_in(epoch)) {
                return Err(abandoned());
            }

            saved.save(name, state.clone()).map(|()| shown(name, &state))
        }
        ("POST", "forget") => {
            let name = name.unwrap_or(DEFAULT);
            saved.forget(name).map(|state| shown(name, &state))
        }
        ("POST", "reset") => {
            let usual = if saved.get(DEFAULT).is_ok() {
                DEFAULT
            } else {
                START
            };

            reset(context, saved, name.unwrap_or(usual)).await
        }
        (_, "states" | "save" | "forget" | "reset") => Err(ApiError::MethodNotAllowed),
        _ => Err(ApiError::NoSuchPage),
    }
}

/// The name that the request gives, if any.
fn name(context: &RequestContext) -> ApiResult<Option<&str>> {
    if context.query.first("dryRun").is_some() {
        return Err(ApiError::BadRequest(
            "saved states have no dry run; remove the parameter dryRun".into(),
        ));
    }

    let Some(name) = context.query.first("name") else {
        return Ok(None);
    };

    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte);

    if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_plain) {
        return Err(ApiError::BadRequest(format!(
            "invalid name of a state: use 1 to {NAME_BYTES_MAX} letters, digits and characters of -_./"
        )));
    }

    Ok(Some(name))
}

async fn reset(context: &RequestContext, saved: &SavedStates, name: &str) -> ApiResult<Tree> {
    let stopped = || ApiError::Unavailable("the server is stopping".into());
    let (answer, answered) = oneshot::channel();

    let request = ResetRequest {
        name: name.to_owned(),
        origin: Arc::new(context.origin()),
        answer,
    };

    saved.resets.send(request).await.map_err(|_| stopped())?;
    let (rewound, revision) = answered.await.map_err(|_| stopped())??;

    Ok(json!({
        "name": name, "revision": revision.0,
        "created": rewound.created, "updated": rewound.updated, "deleted": rewound.deleted,
    }))
}

fn shown(name: &str, state: &SavedState) -> Tree {
    json!({"name": name, "time": clock::seconds(state.time), "objects": state.view.len()})
}
