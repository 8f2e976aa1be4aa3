//! Enforces the quotas of a namespace. A write that would exceed them is refused,
//! and its usage is added to their status in the transaction of the write. Every
//! charged quota must still be at the revision that was read, so two writers
//! cannot use the same remainder: the second one is tried again. The quota
//! controller subtracts released usage.
//!
//! Upstream: `k8s.io/apiserver/pkg/admission/plugin/resourcequota`.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::IgnoredAny;

use super::{AdmissionOperation, PluginRequest};
use crate::resources::status::{ApiError, ApiResult};
use crate::resources::storage::codec::StorageCodec;
use crate::resources::storage::managed::record_status;
use crate::resources::storage::objects::StoredObjectView;
use kinds::quota::{self, MissingQuota, QuotaRequest, RelatedObjects};
use kinds::tree;
use mvcc::{Key, Precondition, Revision};
use schema::Tree;

const QUOTAS: &str = "resourcequotas";

/// The API group of ResourceClaims and DeviceClasses.
const DEVICES: &str = "resource.k8s.io";

/// Manager recorded in the managedFields of a charged quota.
const MANAGER: &str = "kube-apiserver";

pub(super) fn validate(request: &mut PluginRequest<'_>, object: &Tree, old: Option<&Tree>) -> ApiResult<()> {
    let context = request.context;
    let namespace = context.info.namespace.as_str();

    if request.operation == AdmissionOperation::Delete
        || namespace.is_empty()
        || !request.kind.resource.namespaced
    {
        return Ok(());
    }

    let settings = context.server.settings.load();

    // Most namespaces have no quota, which costs one count.
    if settings.required_quotas.is_empty() && request.view.count(QUOTAS, Some(namespace)) == 0 {
        return Ok(());
    }

    let resource = &request.kind.resource;

    let related = QuotaObjects {
        objects: request.objects(),
        namespace,
    };

    let is_update = request.operation == AdmissionOperation::Update;

    let write = QuotaRequest {
        group: &resource.group,
        plural: &resource.plural,
        sub: request.sub,
        object,
        old: if is_update { old } else { None },
        related: &related,
        now: request.context.now,
    };

    if !write.counts() {
        return Ok(());
    }

    let quotas = request.objects().core_where(QUOTAS, namespace, |json| {
        may_limit(json, write.group, write.plural)
    });

    let name = tree::str_at(object, "metadata.name");
    let all = || request.objects().in_namespace("", QUOTAS, namespace);

    quota::check_required(&settings.required_quotas, &write, all).map_err(|uncovered| match uncovered {
        MissingQuota::Resources(text) => ApiError::forbidden(&request.kind.group_resource, name, text),
        MissingQuota::Scopes(text) => ApiError::Plain(text),
    })?;

    let changes = quota::check(&quotas, &write)
        .map_err(|text| ApiError::forbidden(&request.kind.group_resource, name, text))?;

    for (index, charged) in changes {
        charge(request, &quotas[index], charged)?;
    }

    Ok(())
}

/// The objects of the view that a write is decided on.
struct QuotaObjects<'a> {
    objects: StoredObjectView<'a>,
    namespace: &'a str,
}

impl RelatedObjects for QuotaObjects<'_> {
    fn extended_resource(&self, class: &str) -> Option<String> {
        let class = self.objects.get(DEVICES, "deviceclasses", "", class)?;

        tree::at(&class, "spec.extendedResourceName")?
            .as_str()
            .map(str::to_owned)
    }

    fn pod(&self, name: &str) -> Option<Tree> {
        self.objects.core("pods", self.namespace, name)
    }

    fn claims_of(&self, uid: &str) -> Vec<Tree> {
        let keys = self.objects.view.by_owner(uid).map(|entry| &entry.object.key);

        keys.filter(|key| {
            &*key.resource == "resourceclaims.resource.k8s.io" && &*key.namespace == self.namespace
        })
        .filter_map(|key| {
            self.objects
                .get(DEVICES, "resourceclaims", self.namespace, &key.name)
        })
        .collect()
    }
}

/// The part of a quota that says which resources it limits.
#[derive(Deserialize)]
struct QuotaHead<'a> {
    #[serde(borrow)]
    status: QuotaLimits<'a>,
}

#[derive(Deserialize)]
struct QuotaLimits<'a> {
    #[serde(borrow, default)]
    hard: BTreeMap<&'a str, IgnoredAny>,
}

/// Whether a stored quota may limit a resource. Most writes concern no quota, and this costs a fraction of decoding one.
fn may_limit(json: &[u8], group: &str, plural: &str) -> bool {
    let quota = serde_json::from_slice::<QuotaHead<'_>>(json).ok();

    quota.is_none_or(|quota| {
        quota
            .status
            .hard
            .keys()
            .any(|name| quota::tracks(group, plural, name))
    })
}

fn charge(request: &mut PluginRequest<'_>, quota: &Tree, mut charged: Tree) -> ApiResult<()> {
    let kind = request
        .context
        .catalog
        .find("", "v1", QUOTAS)
        .ok_or(ApiError::NoSuchResource)?;

    let key = Key::new(
        QUOTAS,
        tree::str_at(quota, "metadata.namespace"),
        tree::str_at(quota, "metadata.name"),
    );

    let revision = tree::str_at(quota, "metadata.resourceVersion")
        .parse()
        .map(Revision);

    let revision = revision.map_err(|_| ApiError::Internal("stored quota has no resourceVersion".into()))?;
    record_status(kind, MANAGER, request.context.now, &mut charged, quota);
    let codec: &StorageCodec = &request.context.server.codec;
    let operation = mvcc::WriteOperation::Put(codec.object(kind, key.clone(), &charged)?);
    request.require(Precondition::AtRevision(key, revision));
    request.add_operation(operation);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quota_is_skipped_only_if_it_certainly_limits_other_resources() {
        let quota =
            br#"{"spec":{"hard":{"secrets":"1"}},"status":{"hard":{"count/jobs.batch":"1","cpu":"2"}}}"#;

        assert!(may_limit(quota, "", "pods") && may_limit(quota, "batch", "jobs"));
        assert!(!may_limit(quota, "", "secrets") && !may_limit(br#"{"status":{}}"#, "", "pods"));

        for unusual in [
            r#"{"status":{"hard":{"\u0070ods":"1"}}}"#,
            r#"{"status":null}"#,
            "{",
        ] {
            assert!(may_limit(unusual.as_bytes(), "", "pods"), "{unusual}");
        }
    }
}
