//! ClusterTrustBundles: CA certificates that every service account may read and every pod may mount.
//!
//! Upstream: `pkg/registry/certificates/clustertrustbundle`, `pkg/apis/certificates/validation`.

use std::collections::BTreeMap;

use json_tree::{Value, json};

use super::{certificate, pem, signer_name};
use crate::columns::{self, TableColumn};
use crate::field::{self, FieldErrors, FieldPath};
use crate::names::subdomain_rule;
use crate::tree::{same_at, str_at};
use crate::{ResourceDescriptor, Strategy, Subresource, meta};

const BYTES_MAX: usize = 1 << 20;
const SIGNER: &str = "spec.signerName";
const BUNDLE: &str = "spec.trustBundle";

const COLUMNS: &[TableColumn] = &[
    TableColumn::NAME,
    TableColumn::text("SignerName", "Name of the signer."),
];

pub(super) struct TrustBundleStrategy;

impl Strategy for TrustBundleStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("certificates.k8s.io", "v1beta1", "clustertrustbundles")
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        let mut errors = name_errors(obj);
        errors.extend(bundle_errors(str_at(obj, BUNDLE)));
        errors
    }

    fn validate_update(&self, _: Subresource, new: &Value, old: &Value) -> FieldErrors {
        let mut errors = if same_at(new, old, BUNDLE) {
            name_errors(new)
        } else {
            self.validate(new)
        };

        errors.extend(meta::validate_update(new, old));
        errors.extend(meta::validate_immutable_text(new, old, SIGNER));
        errors
    }

    fn allow_unconditional_update(&self) -> bool {
        false
    }

    fn selectable(&self) -> &'static [&'static str] {
        &[SIGNER]
    }

    fn attributes(&self, obj: &Value) -> Vec<(&str, String)> {
        vec![(SIGNER, str_at(obj, SIGNER).to_owned())]
    }

    fn columns(&self) -> &'static [TableColumn] {
        COLUMNS
    }

    fn row(&self, obj: &Value, _now: jiff::Timestamp) -> Vec<Value> {
        vec![columns::name(obj), json!(columns::or_none(str_at(obj, SIGNER)))]
    }
}

/// The name begins with that of the signer, so only who may attest for a signer can take its names.
fn name_errors(obj: &Value) -> FieldErrors {
    let signer = str_at(obj, SIGNER);
    let mut errors = FieldErrors::new();

    let prefix = if signer.is_empty() {
        String::new()
    } else {
        signer.replace('/', ":") + ":"
    };

    for (path, is_prefix) in [("metadata.generateName", true), ("metadata.name", false)] {
        let name = str_at(obj, path);

        let faults = match name.strip_prefix(&prefix) {
            _ if name.is_empty() => continue,
            None => {
                vec![format!(
                    "ClusterTrustBundle for signerName {signer} must be named with prefix {prefix}"
                )]
            }
            Some(_) if signer.is_empty() && name.contains(':') => {
                vec!["ClusterTrustBundle without signer name must not have \":\" in its name".to_owned()]
            }
            Some(own) => subdomain_rule(own, is_prefix),
        };

        errors.extend(field::invalid_each(&FieldPath::new(path), name, faults));
    }

    errors.extend(meta::validate(obj, false, |_, _| Vec::new()));

    if !signer.is_empty() {
        errors.extend(signer_name::validate(signer, &FieldPath::new(SIGNER)));
    }

    errors
}

fn bundle_errors(text: &str) -> FieldErrors {
    let path = FieldPath::new(BUNDLE);

    if text.len() > BYTES_MAX {
        return field::too_long(&path, BYTES_MAX).into();
    }

    let blocks = pem::blocks(text.as_bytes());
    let mut faults = Vec::new();
    let mut places = BTreeMap::<&[u8], Vec<String>>::new();

    for (index, block) in blocks.iter().enumerate() {
        faults.extend(fault_of(block).map(|fault| format!("entry {index} {fault}")));
        places.entry(&block.bytes).or_default().push(index.to_string());
    }

    if blocks.is_empty() {
        faults.push("at least one trust anchor must be provided".to_owned());
    } else if faults.is_empty() {
        let repeated = places.values().filter(|indices| indices.len() > 1);

        faults.extend(
            repeated.map(|indices| format!("duplicate trust anchor (indices [{}])", indices.join(" "))),
        );
    }

    field::invalid_each(&path, "<value omitted>", faults)
}

fn fault_of(block: &pem::PemBlock) -> Option<String> {
    let fault = match certificate(block) {
        _ if block.label != "CERTIFICATE" => &format!("has bad block type: {}", block.label),
        _ if block.has_headers => "has PEM block headers",
        None => "does not parse as X.509",
        Some(certificate) if !certificate.is_ca() => "does not have the CA bit set",
        Some(_) => return None,
    };

    Some(fault.to_owned())
}
