//! Decides which evidence a user may read. A record is protected like its source, and like every other part of the past.

use crate::filters::authentication::AuthenticationMethod;
use crate::handlers::history::periods::PermissionTracer;
use crate::handlers::history::reach::ReadableRevisions;
use crate::handlers::history::unreadable;
use crate::resources::evidence::record::{EvidenceClass, EvidenceContent, EvidenceName};
use crate::resources::status::ApiResult;
use crate::state::context::RequestContext;
use access::rbac::RequestAttributes;
use mvcc::{Key, Revision};
use raft_store::history::{EvidencePlace, HistoryReader};
use std::collections::HashMap;

/// A permission: the verb, the resource as the store names it, the subresource, the namespace and the name.
type PermissionKey = [String; 5];

pub(super) struct EvidenceAccess<'a> {
    context: &'a RequestContext,
    /// The object of the request. A role can name it, whereas the records of other objects need a permission for all of their kind.
    requested: Option<&'a Key>,
    tracer: PermissionTracer,
    decided: HashMap<PermissionKey, Option<ReadableRevisions>>,
}

impl<'a> EvidenceAccess<'a> {
    pub(super) fn new(context: &'a RequestContext, requested: Option<&'a Key>) -> Self {
        Self {
            context,
            requested,
            tracer: PermissionTracer::default(),
            decided: HashMap::new(),
        }
    }

    /// The content of a record, if the user may read it.
    pub(super) fn read(
        &mut self,
        reader: &mut HistoryReader,
        place: &EvidencePlace,
    ) -> ApiResult<Option<EvidenceContent>> {
        let entry = reader.read_evidence(place).map_err(unreadable)?;
        let content =
            entry.and_then(|entry| EvidenceContent::read(&self.context.server.codec, &entry.object));

        match content {
            Some(content) if self.allows(reader, &place.key, Revision(content.revision))? => {
                Ok(Some(content))
            }
            _ => Ok(None),
        }
    }

    /// Whether the user may read the source of a record as it was at a revision.
    pub(super) fn allows(
        &mut self,
        reader: &mut HistoryReader,
        record: &Key,
        revision: Revision,
    ) -> ApiResult<bool> {
        let Some(parsed) = EvidenceName::parse(&record.name) else {
            return Ok(false);
        };

        let (resource, name) = parsed.subject();

        let is_requested = self
            .requested
            .is_some_and(|key| *key.resource == *resource && *key.name == *name);

        let name = if is_requested { name } else { "" };
        let namespace = &*record.namespace;

        let permission = match parsed.class {
            EvidenceClass::Failure | EvidenceClass::Note => ["get", resource, "", namespace, name],
            EvidenceClass::Log | EvidenceClass::StopLog => ["get", "pods", "log", namespace, name],
            EvidenceClass::Warning => ["list", "events", "", namespace, ""],
            EvidenceClass::Usage => ["list", "pods.metrics.k8s.io", "", namespace, ""],
        };

        self.had(reader, permission, revision)
    }

    /// Whether the user has a permission, and had it at a revision.
    pub(super) fn had(
        &mut self,
        reader: &mut HistoryReader,
        permission: [&str; 5],
        revision: Revision,
    ) -> ApiResult<bool> {
        // The join token gives access to all objects and keys.
        if self.context.sender.proof == AuthenticationMethod::JoinToken {
            return Ok(true);
        }

        let key = permission.map(str::to_owned);

        if !self.decided.contains_key(&key) {
            let reach = self.reach(reader, permission)?;
            self.decided.insert(key.clone(), reach);
        }

        Ok(self.decided[&key]
            .as_ref()
            .is_some_and(|reach| reach.covers(revision)))
    }

    fn reach(
        &mut self,
        reader: &mut HistoryReader,
        permission: [&str; 5],
    ) -> ApiResult<Option<ReadableRevisions>> {
        let [verb, resource, subresource, namespace, name] = permission;
        let (plural, group) = resource.split_once('.').unwrap_or((resource, ""));

        let attributes = RequestAttributes::resource(verb, group, plural)
            .subresource(subresource)
            .in_namespace(namespace)
            .named(name);

        ReadableRevisions::if_granted(self.context, reader, &mut self.tracer, &attributes)
    }
}
