//! The `v1` of the kinds that the next release makes stable. It has the rules and the stored objects of the beta version.
//!
//! Upstream: `pkg/registry/certificates`, `pkg/registry/resource`, `pkg/registry/storagemigration`.

use std::sync::LazyLock;

use json_tree::Value;

use crate::field::{self, FieldErrors, FieldPath};
use crate::tree::{remove, str_at};
use crate::{ResourceDescriptor, Strategy, Subresource, TableColumn, certificates, resource_claims, storage};

struct PromotedStrategy {
    resource: &'static ResourceDescriptor,
    beta: &'static dyn Strategy,
}

pub(crate) fn strategies() -> Vec<&'static dyn Strategy> {
    static ALL: LazyLock<Vec<PromotedStrategy>> = LazyLock::new(|| {
        let all = [
            certificates::strategies(),
            resource_claims::strategies(),
            storage::strategies(),
        ]
        .concat();

        let promote = |beta: &'static dyn Strategy| {
            let ResourceDescriptor {
                group,
                version,
                plural,
                ..
            } = beta.resource();

            let resource = ResourceDescriptor::find(group, "v1", plural).filter(|_| version != "v1")?;
            Some(PromotedStrategy { resource, beta })
        };

        all.into_iter().filter_map(promote).collect()
    });

    ALL.iter().map(|promoted| promoted as &dyn Strategy).collect()
}

impl PromotedStrategy {
    /// The only kind that has lost fields.
    fn is_certificate_request(&self) -> bool {
        self.resource.plural == "podcertificaterequests"
    }
}

impl Strategy for PromotedStrategy {
    fn resource(&self) -> &ResourceDescriptor {
        self.resource
    }

    fn default(&self, obj: &mut Value) {
        self.beta.default(obj);
    }

    fn prepare_create(&self, obj: &mut Value) {
        self.beta.prepare_create(obj);
    }

    fn prepare_update(&self, sub: Subresource, new: &mut Value, old: &Value) {
        self.beta.prepare_update(sub, new, old);
    }

    fn stamp(&self, sub: Subresource, new: &mut Value, old: Option<&Value>, now: &str) {
        self.beta.stamp(sub, new, old, now);
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        self.beta.validate(obj)
    }

    fn validate_update(&self, sub: Subresource, new: &Value, old: &Value) -> FieldErrors {
        if self.is_certificate_request() && str_at(old, "spec.stubPKCS10Request").is_empty() {
            let text = "the request has a pkixPublicKey, which v1 would lose; update it in v1beta1";
            return field::forbidden(&FieldPath::new("spec"), text).into();
        }

        self.beta.validate_update(sub, new, old)
    }

    fn from_stored(&self, mut stored: Value) -> Value {
        if self.is_certificate_request() {
            remove(&mut stored, "spec.pkixPublicKey");
            remove(&mut stored, "spec.proofOfPossession");
        }

        stored
    }

    fn to_stored(&self, mut obj: Value) -> Value {
        // The beta version prints them also if they are empty.
        if self.is_certificate_request() && obj["spec"].is_object() {
            obj["spec"]["pkixPublicKey"] = Value::Null;
            obj["spec"]["proofOfPossession"] = Value::Null;
        }

        obj
    }

    fn columns(&self) -> &[TableColumn] {
        self.beta.columns()
    }

    fn row(&self, obj: &Value, now: jiff::Timestamp) -> Vec<Value> {
        self.beta.row(obj, now)
    }

    fn selectable(&self) -> &'static [&'static str] {
        self.beta.selectable()
    }

    fn attributes(&self, obj: &Value) -> Vec<(&str, String)> {
        self.beta.attributes(obj)
    }

    fn allow_unconditional_update(&self) -> bool {
        self.beta.allow_unconditional_update()
    }

    fn returns_deleted_object(&self) -> bool {
        self.beta.returns_deleted_object()
    }
}
