//! Connections to pods, Services and nodes, which reviewers may refuse: they see the options of the request as
//! an object.

use super::{AdmissionOperation, WriteAttributes, ask_about};
use crate::resources::catalog::ServedKind;
use crate::resources::status::ApiResult;
use crate::state::context::RequestContext;
use json_tree::json;
use schema::Tree;

/// Fails if a reviewer refuses the connection. Logs are read and not connected to.
pub(crate) async fn ask_to_connect(context: &RequestContext, kind: &ServedKind) -> ApiResult<()> {
    let sub = context.info.subresource.as_str();

    let subject = WriteAttributes {
        context,
        kind,
        sub,
        operation: AdmissionOperation::Connect,
        dry_run: false,
        delete: None,
    };

    if sub == "log" {
        return Ok(());
    }

    ask_about(subject, options(context, kind)).await.map(drop)
}

fn options(context: &RequestContext, kind: &ServedKind) -> Tree {
    let info = &context.info;
    let query = &context.query;
    let word = kind.subresource(&info.subresource).map_or("", |sub| &*sub.kind);
    let mut options = json!({"kind": word, "apiVersion": "v1"});

    for name in ["stdin", "stdout", "stderr", "tty"]
        .into_iter()
        .filter(|name| query.flag(name))
    {
        options[name] = json!(true);
    }

    let command: Vec<&str> = query.all("command").collect();
    let ports = query.all("ports").flat_map(|ports| ports.split(','));
    let ports: Vec<u16> = ports.filter_map(|port| port.parse().ok()).collect();

    for (name, value) in [
        ("command", json!(command)),
        ("ports", json!(ports)),
        ("container", json!(query.text("container"))),
        ("path", json!(info.rest.join("/"))),
    ] {
        let is_empty = value.as_array().map_or(value == "", Vec::is_empty);

        if !is_empty {
            options[name] = value;
        }
    }

    options
}
