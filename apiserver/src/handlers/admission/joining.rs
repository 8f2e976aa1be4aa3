//! Decides for which names a token for worker nodes can request the client certificate of a node.
//!
//! The request is refused when it is created, so the decision holds whichever controller approves requests. A node that
//! renews its certificate uses no token.

use super::PluginRequest;
use crate::signing::{self, HOST_KEY, IS_READY, IS_TAKEN, SERVERS, ServerNames};
use kinds::certificates::request::VerifiedCsr;
use kinds::tree;
use mvcc::{Key, Precondition};
use schema::Tree;
use schema::go::quote;
use values::command_line;

/// The audit annotation with the name of the node, which the metadata of the request does not show.
const JOINING: &str = "kontiki.local/joining-node";

/// The state of a node name in the cluster.
#[derive(Clone, Copy, Debug, Default)]
struct NodeNameStatus<'a> {
    is_of_server: bool,
    is_ready: bool,
    /// The id of the key of the host that has the name.
    host_key: Option<&'a str>,
}

/// Returns why the holder of a token may not send this request.
pub(super) fn refusal(request: &mut PluginRequest<'_>, csr: &VerifiedCsr) -> Option<String> {
    let context = request.context;
    let name = csr.common_name.strip_prefix("system:node:")?;

    let why = match schema::selectors::names::subdomain_problems(name).first() {
        Some(problem) => Some(format!("the name of the node is invalid: {problem}")),
        None => {
            context
                .annotations
                .add(vec![(JOINING.to_owned(), name.to_owned())]);

            taken(request, name, csr)
        }
    };

    why.inspect(|why| tracing::warn!(token = %context.user.name, %why, "refused a node that asked to join"))
}

fn taken(request: &mut PluginRequest<'_>, name: &str, csr: &VerifiedCsr) -> Option<String> {
    let objects = request.objects();
    let key = Key::new("nodes", "", name);
    let revision = request.view.entry(&key).map(|entry| entry.revision);

    request.require(match revision {
        Some(revision) => Precondition::AtRevision(key, revision),
        None => Precondition::Absent(key),
    });

    let node = objects.core("nodes", "", name).unwrap_or_default();

    let servers = objects
        .core("configmaps", "kube-system", SERVERS)
        .unwrap_or_default();

    let mut servers = tree::entries_at(&servers, "data")
        .into_iter()
        .map(|(_, text)| ServerNames::parse(text));

    let known = NodeNameStatus {
        is_of_server: servers.any(|server| server.node.as_deref() == Some(name)),
        // A Node that cannot be read may be Ready.
        is_ready: is_ready(&node) || (revision.is_some() && node.is_null()),
        host_key: node["metadata"]["annotations"][HOST_KEY].as_str(),
    };

    known.refusal(name, &signing::key_id(csr))
}

fn is_ready(node: &Tree) -> bool {
    let conditions = tree::list_at(node, "status.conditions");

    conditions
        .iter()
        .any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}

impl NodeNameStatus<'_> {
    /// `key` is the id of the key that has signed the request.
    fn refusal(self, name: &str, key: &str) -> Option<String> {
        let taken = format!("the name {} {IS_TAKEN}", quote(name));
        let command = command_line!("kubectl delete node {}", name);
        let fix = format!("to replace that host, stop it and run: {command}");

        match self.host_key {
            _ if self.is_of_server => Some(format!("{taken}, which is a server; choose another name")),
            Some(bound) if bound == key => None,
            Some(_) => Some(format!("{taken}, which has joined with another key; {fix}")),
            None if self.is_ready => Some(format!("{taken}, {IS_READY}; {fix}")),
            None => None,
        }
    }
}
