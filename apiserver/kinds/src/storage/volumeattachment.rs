//! VolumeAttachments: request that a volume is attached to a node, and report whether it is.
//!
//! Upstream: `pkg/registry/storage/volumeattachment`, `pkg/apis/storage/validation`.

use json_tree::{Value, json};

use crate::columns::{self, TableColumn};
use crate::core::persistentvolume::{VolumeSpecOwner, spec};
use crate::core::pod::internal;
use crate::driver::driver_name;
use crate::field::{self, FieldErrors, FieldPath};
use crate::meta::{self, IMMUTABLE};
use crate::names::{dns_subdomain, inclusive_range, subdomain_rule};
use crate::tree::{at, bool_at, carry_over, entries_at, int_at, same_at, set, str_at};
use crate::{ResourceDescriptor, Strategy, Subresource};

/// Maximum total size of the keys and values in the attachment's metadata.
const METADATA_BYTES_MAX: usize = 256 * 1024;

/// Maximum size of the message in an error. As upstream, the validation error contains a different limit.
const MESSAGE_BYTES_MAX: usize = 1024;

const ONE_SOURCE: &str = "must specify exactly one of inlineVolumeSpec and persistentVolumeName";

const COLUMNS: &[TableColumn] = &[
    TableColumn::NAME,
    TableColumn {
        format: "name",
        ..TableColumn::text("Attacher", "Driver that attaches the volume.")
    },
    TableColumn::text("PV", "Name of the volume."),
    TableColumn::text("Node", "Name of the node."),
    TableColumn::boolean("Attached", "Whether the volume is attached."),
    TableColumn::AGE,
];

pub(super) struct VolumeAttachmentStrategy;

impl Strategy for VolumeAttachmentStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("storage.k8s.io", "v1", "volumeattachments")
    }

    fn prepare_create(&self, obj: &mut Value) {
        set(obj, "status", json!({"attached": false}));
    }

    fn prepare_update(&self, sub: Subresource, new: &mut Value, old: &Value) {
        if sub == Subresource::Status {
            carry_over(new, old, "spec");
            meta::keep_for_status(new, old);
        } else {
            carry_over(new, old, "status");
        }
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        let mut errors = meta::validate(obj, false, subdomain_rule);
        let path = FieldPath::new("spec");
        errors.extend(driver_name(str_at(obj, "spec.attacher"), &path.child("attacher")));
        errors.extend(source_errors(obj, &path.child("source")));
        errors.extend(subdomain(str_at(obj, "spec.nodeName"), &path.child("nodeName")));
        errors.extend(status_errors(obj));
        let volume = at(obj, "spec.source.persistentVolumeName").and_then(Value::as_str);
        let path = FieldPath::new("spec.source.persistentVolumeName");
        errors.extend(volume.into_iter().flat_map(|name| subdomain(name, &path)));
        errors
    }

    fn validate_update(&self, _sub: Subresource, new: &Value, old: &Value) -> FieldErrors {
        let mut errors = self.validate(new);

        if !same_at(new, old, "spec") {
            let value = internal::bad_value("VolumeAttachmentSpec", at(new, "spec"));
            errors.push(field::invalid(&FieldPath::new("spec"), value, IMMUTABLE));
        }

        errors
    }

    fn columns(&self) -> &'static [TableColumn] {
        COLUMNS
    }

    fn row(&self, obj: &Value, now: jiff::Timestamp) -> Vec<Value> {
        vec![
            columns::name(obj),
            json!(str_at(obj, "spec.attacher")),
            json!(str_at(obj, "spec.source.persistentVolumeName")),
            json!(str_at(obj, "spec.nodeName")),
            json!(bool_at(obj, "status.attached").unwrap_or(false)),
            columns::age(obj, now),
        ]
    }

    fn allow_unconditional_update(&self) -> bool {
        false
    }

    fn returns_deleted_object(&self) -> bool {
        true
    }
}

fn subdomain(name: &str, path: &FieldPath) -> FieldErrors {
    field::invalid_each(path, name, dns_subdomain(name))
}

fn source_errors(obj: &Value, path: &FieldPath) -> FieldErrors {
    let inline = at(obj, "spec.source.inlineVolumeSpec");

    match (inline, at(obj, "spec.source.persistentVolumeName")) {
        (None, None) => field::required(path, ONE_SOURCE).into(),
        (Some(_), Some(_)) => field::forbidden(path, ONE_SOURCE).into(),
        (None, Some(name)) if name == "" => {
            let text = "must specify non empty persistentVolumeName";
            field::required(&path.child("persistentVolumeName"), text).into()
        }
        (None, Some(_)) => FieldErrors::new(),
        (Some(inline), None) => {
            spec::validate(inline, VolumeSpecOwner::Inline, &path.child("inlineVolumeSpec"))
        }
    }
}

fn status_errors(obj: &Value) -> FieldErrors {
    let path = FieldPath::new("status");
    let mut errors = FieldErrors::new();
    let entries = entries_at(obj, "status.attachmentMetadata");

    if entries
        .iter()
        .map(|(key, value)| key.len() + value.len())
        .sum::<usize>()
        > METADATA_BYTES_MAX
    {
        errors.push(field::too_long(
            &path.child("attachmentMetadata"),
            METADATA_BYTES_MAX,
        ));
    }

    for name in ["attachError", "detachError"] {
        let Some(failure) = at(obj, &format!("status.{name}")) else {
            continue;
        };

        let path = path.child(name);

        if str_at(failure, "message").len() > MESSAGE_BYTES_MAX {
            errors.push(field::too_long(&path.child("message"), METADATA_BYTES_MAX));
        }

        if let Some(code) = int_at(failure, "errorCode").filter(|code| *code < 0) {
            let text = inclusive_range(0, i64::from(i32::MAX));
            errors.push(field::invalid(&path.child("errorCode"), code, text));
        }
    }

    errors
}
