//! CSIDrivers: the features of a driver, and the information that it requires.
//!
//! Upstream: `pkg/registry/storage/csidriver`, `pkg/apis/storage/validation`.

use std::collections::BTreeSet;

use json_tree::{Value, json};

use crate::columns::{self, TableColumn};
use crate::core::serviceaccount::token_validity_error;
use crate::field::{self, BadValue, FieldError, FieldErrors, FieldPath};
use crate::meta::{self, IMMUTABLE};
use crate::names::subdomain_rule;
use crate::tree::{at, bool_at, int_at, list_at, same_at, set, set_default, str_at, strings_at};
use crate::{ResourceDescriptor, Strategy, Subresource};

/// Minimum time between two updates of a node's allocatable volumes.
const UPDATE_SECONDS_MIN: i64 = 10;

const TOKENS_IN_SECRETS: &str = "spec.serviceAccountTokenInSecrets is unset; if supported by this CSI driver, set to true to prevent possible logging of tokens in volume attributes";

const COLUMNS: &[TableColumn] = &[
    TableColumn::NAME,
    TableColumn::boolean(
        "AttachRequired",
        "Whether volumes are attached to a node before they are mounted.",
    ),
    TableColumn::boolean(
        "PodInfoOnMount",
        "Whether the driver gets information about the pod of a volume.",
    ),
    TableColumn::boolean(
        "StorageCapacity",
        "Whether the driver reports its available capacity.",
    ),
    TableColumn::text(
        "TokenRequests",
        "Audiences of the tokens that the driver requires.",
    ),
    TableColumn::boolean(
        "RequiresRepublish",
        "Whether mounted volumes are periodically published again.",
    ),
    TableColumn::text("Modes", "Lifecycle modes of volumes that the driver supports."),
    TableColumn::AGE,
];

pub(super) struct CsiDriverStrategy;

impl Strategy for CsiDriverStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("storage.k8s.io", "v1", "csidrivers")
    }

    fn default(&self, obj: &mut Value) {
        set_default(obj, "spec.attachRequired", true);
        set_default(obj, "spec.fsGroupPolicy", "ReadWriteOnceWithFSType");

        for name in [
            "podInfoOnMount",
            "storageCapacity",
            "requiresRepublish",
            "seLinuxMount",
        ] {
            set_default(obj, &format!("spec.{name}"), false);
        }

        if list_at(obj, "spec.volumeLifecycleModes").is_empty() {
            set(obj, "spec.volumeLifecycleModes", json!(["Persistent"]));
        }
    }

    fn prepare_update(&self, _sub: Subresource, new: &mut Value, old: &Value) {
        meta::count_generation(new, old, &["spec"]);
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        let mut errors = meta::validate(obj, false, subdomain_rule);
        errors.extend(spec_errors(obj));
        errors
    }

    fn validate_update(&self, _sub: Subresource, new: &Value, old: &Value) -> FieldErrors {
        let mut errors = meta::validate_update(new, old);
        errors.extend(spec_errors(new));

        // Upstream's error contains a slightly different name for the first of them.
        for (name, printed) in [
            ("attachRequired", "attachedRequired"),
            ("volumeLifecycleModes", "volumeLifecycleModes"),
        ] {
            let path = format!("spec.{name}");

            if !same_at(new, old, &path) {
                errors.push(field::invalid(
                    &FieldPath::new("spec").child(printed),
                    at(new, &path),
                    IMMUTABLE,
                ));
            }
        }

        errors
    }

    fn warnings(&self, new: &Value, old: Option<&Value>) -> Vec<String> {
        let changed = old.is_none_or(|old| !same_at(new, old, "spec.tokenRequests"));
        let asks = !list_at(new, "spec.tokenRequests").is_empty();
        let unset = at(new, "spec.serviceAccountTokenInSecrets").is_none();

        if changed && asks && unset {
            vec![TOKENS_IN_SECRETS.to_owned()]
        } else {
            Vec::new()
        }
    }

    fn columns(&self) -> &'static [TableColumn] {
        COLUMNS
    }

    fn row(&self, obj: &Value, now: jiff::Timestamp) -> Vec<Value> {
        let flag =
            |name: &str, default: bool| json!(bool_at(obj, &format!("spec.{name}")).unwrap_or(default));

        let audiences: Vec<&str> = list_at(obj, "spec.tokenRequests")
            .iter()
            .map(|request| str_at(request, "audience"))
            .collect();

        let tokens = match at(obj, "spec.tokenRequests") {
            Some(_) => audiences.join(","),
            None => "<unset>".to_owned(),
        };

        vec![
            columns::name(obj),
            flag("attachRequired", true),
            flag("podInfoOnMount", false),
            flag("storageCapacity", false),
            json!(tokens),
            flag("requiresRepublish", false),
            json!(columns::or_none(
                &strings_at(obj, "spec.volumeLifecycleModes").join(",")
            )),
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

fn spec_errors(obj: &Value) -> FieldErrors {
    let path = FieldPath::new("spec");
    let mut errors = FieldErrors::new();

    for (name, printed) in [
        ("attachRequired", "attachedRequired"),
        ("podInfoOnMount", "podInfoOnMount"),
        ("storageCapacity", "storageCapacity"),
    ] {
        if at(obj, &format!("spec.{name}")).is_none() {
            errors.push(field::required(&path.child(printed), ""));
        }
    }

    errors.extend(group_policy(obj, &path.child("fsGroupPolicy")));
    errors.extend(token_requests(obj, &path.child("tokenRequests")));

    for mode in strings_at(obj, "spec.volumeLifecycleModes") {
        let modes = ["Persistent", "Ephemeral"];

        if !modes.contains(&mode) {
            errors.push(field::not_supported(
                &path.child("volumeLifecycleModes"),
                mode,
                &modes,
            ));
        }
    }

    if at(obj, "spec.seLinuxMount").is_none() {
        errors.push(field::required(&path.child("seLinuxMount"), ""));
    }

    let period = "nodeAllocatableUpdatePeriodSeconds";

    if let Some(seconds) =
        int_at(obj, &format!("spec.{period}")).filter(|seconds| *seconds < UPDATE_SECONDS_MIN)
    {
        let text = "must be greater than or equal to 10 seconds";
        errors.push(field::invalid(&path.child(period), seconds, text));
    }

    errors.extend(tokens_in_secrets(
        obj,
        &path.child("serviceAccountTokenInSecrets"),
    ));

    errors
}

fn group_policy(obj: &Value, path: &FieldPath) -> Option<FieldError> {
    let policies = ["File", "None", "ReadWriteOnceWithFSType"];
    let policy = at(obj, "spec.fsGroupPolicy").and_then(Value::as_str)?;
    (!policies.contains(&policy)).then(|| field::not_supported(path, policy, &policies))
}

fn token_requests(obj: &Value, path: &FieldPath) -> FieldErrors {
    let mut seen = BTreeSet::new();
    let mut errors = FieldErrors::new();

    for (index, request) in list_at(obj, "spec.tokenRequests").iter().enumerate() {
        let path = path.index(index);
        let audience = str_at(request, "audience");

        if !seen.insert(audience) {
            errors.push(field::duplicate(&path.child("audience"), audience));
            continue;
        }

        let Some(seconds) = int_at(request, "expirationSeconds") else {
            continue;
        };

        errors.extend(token_validity_error(seconds, &path.child("expirationSeconds")));
    }

    errors
}

fn tokens_in_secrets(obj: &Value, path: &FieldPath) -> Option<FieldError> {
    let value = at(obj, "spec.serviceAccountTokenInSecrets")?;
    let text = "serviceAccountTokenInSecrets is set but no tokenRequests are specified";

    list_at(obj, "spec.tokenRequests")
        .is_empty()
        .then(|| field::invalid(path, BadValue::Json(value.clone()), text))
}
