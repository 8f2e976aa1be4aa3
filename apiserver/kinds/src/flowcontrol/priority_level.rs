//! PriorityLevelConfigurations: the concurrency limit of a priority level, and the handling of requests above
//! it.
//!
//! Upstream: `pkg/registry/flowcontrol/prioritylevelconfiguration`, `pkg/apis/flowcontrol/validation`.

use json_tree::{Value, json};

use super::{bootstrap, keep_all_but_status, validate_conditions};
use crate::columns::{self, TableColumn};
use crate::core::pod::internal;
use crate::field::{self, FieldError, FieldErrors, FieldPath};
use crate::names::subdomain_rule;
use crate::tree::{at, at_mut, carry_over, int_at, same_at, set, set_default, str_at};
use crate::{ResourceDescriptor, Strategy, Subresource, meta};

const QUEUES_MAX: i64 = 10_000_000;
/// Maximum number of bits of the hash that selects the queues of a flow.
const HASH_BITS_MAX: i64 = 60;
/// An annotation that is only valid in version v1beta3.
const ZERO_SHARES_ANNOTATION: &str = "flowcontrol.k8s.io/v1beta3-preserve-zero-concurrency-shares";
const SHARES_TEXT: &str = "must be a non-negative integer";
const PERCENT_TEXT: &str = "must be between 0 and 100, inclusive";

const COLUMNS: &[TableColumn] = &[
    TableColumn::NAME,
    TableColumn::text("Type", "Exempt or Limited."),
    TableColumn::text(
        "NominalConcurrencyShares",
        "Share of the server's total concurrency limit.",
    ),
    TableColumn::text("Queues", "Number of queues for waiting requests."),
    TableColumn::text("HandSize", "Number of queues for each flow."),
    TableColumn::text("QueueLengthLimit", "Maximum number of requests in a queue."),
    TableColumn::AGE,
];

pub(super) struct PriorityLevelConfigurationStrategy;

impl Strategy for PriorityLevelConfigurationStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!(
            "flowcontrol.apiserver.k8s.io",
            "v1",
            "prioritylevelconfigurations"
        )
    }

    fn default(&self, obj: &mut Value) {
        if let Some(exempt) = at_mut(obj, "spec.exempt") {
            set_default(exempt, "nominalConcurrencyShares", 0);
            set_default(exempt, "lendablePercent", 0);
        }

        if let Some(limited) = at_mut(obj, "spec.limited") {
            set_default(limited, "nominalConcurrencyShares", 30);
            set_default(limited, "lendablePercent", 0);
        }

        if let Some(queuing) = at_mut(obj, "spec.limited.limitResponse.queuing") {
            for (name, number) in [("queues", 64), ("handSize", 8), ("queueLengthLimit", 50)] {
                if int_at(queuing, name).unwrap_or(0) == 0 {
                    set(queuing, name, number);
                }
            }
        }
    }

    fn prepare_create(&self, obj: &mut Value) {
        set(obj, "status", json!({}));
        meta::start_generation(obj);
    }

    fn prepare_update(&self, sub: Subresource, new: &mut Value, old: &Value) {
        if sub == Subresource::Status {
            keep_all_but_status(new, old);
            return;
        }

        carry_over(new, old, "status");
        meta::count_generation(new, old, &["spec"]);
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        let mut errors = meta::validate(obj, false, subdomain_rule);

        if meta::annotation(obj, ZERO_SHARES_ANNOTATION).is_some() {
            let text = format!("annotation '{ZERO_SHARES_ANNOTATION}' is forbidden");
            errors.push(field::forbidden(&FieldPath::new("metadata.annotations"), text));
        }

        errors.extend(validate_spec(obj));
        errors.extend(validate_mandatory(obj));
        errors.extend(validate_conditions(obj));
        errors
    }

    fn validate_update(&self, sub: Subresource, new: &Value, _old: &Value) -> FieldErrors {
        if sub == Subresource::Status {
            validate_conditions(new)
        } else {
            self.validate(new)
        }
    }

    fn columns(&self) -> &'static [TableColumn] {
        COLUMNS
    }

    fn row(&self, obj: &Value, now: jiff::Timestamp) -> Vec<Value> {
        let number = |path: &str| int_at(obj, path).map_or(json!("<none>"), |number| json!(number));

        vec![
            columns::name(obj),
            json!(str_at(obj, "spec.type")),
            number("spec.limited.nominalConcurrencyShares"),
            number("spec.limited.limitResponse.queuing.queues"),
            number("spec.limited.limitResponse.queuing.handSize"),
            number("spec.limited.limitResponse.queuing.queueLengthLimit"),
            columns::age(obj, now),
        ]
    }
}

/// Rejects changes of the mandatory priority levels. Only the field `spec.exempt` of the exempt level can
/// change.
fn validate_mandatory(obj: &Value) -> Option<FieldError> {
    let name = str_at(obj, "metadata.name");
    let shipped = bootstrap::mandatory_spec("PriorityLevelConfiguration", name)?;
    let mut compared = obj.clone();
    let mut except = "";

    if name == "exempt" {
        carry_over(&mut compared, shipped, "spec.exempt");
        except = " except the 'spec.exempt' field";
    }

    (!same_at(&compared, shipped, "spec")).then(|| {
        let spec = internal::bad_value("PriorityLevelConfigurationSpec", at(obj, "spec"));
        let text = format!("spec of '{name}'{except} must equal the fixed value");
        field::invalid(&FieldPath::new("spec"), spec, text)
    })
}

fn validate_spec(obj: &Value) -> FieldErrors {
    let path = FieldPath::new("spec");
    let kind = str_at(obj, "spec.type");
    let type_path = path.child("type");
    let exempt = at(obj, "spec.exempt");
    let limited = at(obj, "spec.limited");
    let exempt_path = path.child("exempt");
    let limited_path = path.child("limited");
    let mut errors = FieldErrors::new();

    if (str_at(obj, "metadata.name") == "exempt") != (kind == "Exempt") {
        let text = "must be 'Exempt' if and only if `name` is 'exempt'";
        errors.push(field::invalid(&type_path, kind, text));
    }

    match kind {
        "Exempt" => {
            if limited.is_some() {
                errors.push(field::forbidden(
                    &limited_path,
                    "must be nil if the type is not Limited",
                ));
            }

            if let Some(exempt) = exempt {
                errors.extend(validate_shares(exempt, &exempt_path));
                errors.extend(validate_lendable(exempt, &exempt_path));
            }
        }
        "Limited" => {
            if exempt.is_some() {
                errors.push(field::forbidden(
                    &exempt_path,
                    "must be nil if the type is Limited",
                ));
            }

            match limited {
                None => {
                    errors.push(field::required(
                        &limited_path,
                        "must not be empty when type is Limited",
                    ));
                }
                Some(limited) => errors.extend(validate_limited(limited, &limited_path)),
            }
        }
        other => errors.push(field::not_supported(&type_path, other, &["Exempt", "Limited"])),
    }

    errors
}

fn validate_shares(owner: &Value, path: &FieldPath) -> Option<FieldError> {
    let shares = int_at(owner, "nominalConcurrencyShares").filter(|shares| *shares < 0)?;

    Some(field::invalid(
        &path.child("nominalConcurrencyShares"),
        shares,
        SHARES_TEXT,
    ))
}

fn validate_lendable(owner: &Value, path: &FieldPath) -> Option<FieldError> {
    let percent = int_at(owner, "lendablePercent").filter(|percent| !(0..=100).contains(percent))?;

    Some(field::invalid(
        &path.child("lendablePercent"),
        percent,
        PERCENT_TEXT,
    ))
}

fn validate_limited(limited: &Value, path: &FieldPath) -> FieldErrors {
    let mut errors: FieldErrors = validate_shares(limited, path).into_iter().collect();
    let response = at(limited, "limitResponse").unwrap_or(&Value::Null);
    errors.extend(validate_response(response, &path.child("limitResponse")));
    errors.extend(validate_lendable(limited, path));

    if let Some(percent) = int_at(limited, "borrowingLimitPercent").filter(|percent| *percent < 0) {
        let text = "if specified, must be a non-negative integer";

        errors.push(field::invalid(
            &path.child("borrowingLimitPercent"),
            percent,
            text,
        ));
    }

    errors
}

fn validate_response(response: &Value, path: &FieldPath) -> FieldErrors {
    let queuing_path = path.child("queuing");

    match (str_at(response, "type"), at(response, "queuing")) {
        ("Reject", None) => FieldErrors::new(),
        ("Reject", Some(_)) => {
            let text = "must be nil if limited.limitResponse.type is not Limited";
            field::forbidden(&queuing_path, text).into()
        }
        ("Queue", None) => {
            let text = "must not be empty if limited.limitResponse.type is Limited";
            field::required(&queuing_path, text).into()
        }
        ("Queue", Some(queuing)) => validate_queuing(queuing, &queuing_path),
        (other, _) => field::not_supported(&path.child("type"), other, &["Queue", "Reject"]).into(),
    }
}

fn validate_queuing(queuing: &Value, path: &FieldPath) -> FieldErrors {
    let number = |name: &str| int_at(queuing, name).unwrap_or(0);
    let queues = number("queues");
    let hand = number("handSize");
    let length = number("queueLengthLimit");
    let mut errors = FieldErrors::new();

    if length <= 0 {
        errors.push(field::invalid(
            &path.child("queueLengthLimit"),
            length,
            "must be positive",
        ));
    }

    let queues_path = path.child("queues");

    if queues <= 0 {
        errors.push(field::invalid(&queues_path, queues, "must be positive"));
    } else if queues > QUEUES_MAX {
        let text = format!("must not be greater than {QUEUES_MAX}");
        errors.push(field::invalid(&queues_path, queues, text));
    }

    let problem = hand_problem(queues, hand);
    errors.extend(problem.map(|text| field::invalid(&path.child("handSize"), hand, text)));
    errors
}

fn hand_problem(queues: i64, hand: i64) -> Option<String> {
    if hand <= 0 {
        return Some("must be positive".to_owned());
    }

    if hand > queues {
        return Some(format!("should not be greater than queues ({queues})"));
    }

    (entropy_bits(queues, hand) > HASH_BITS_MAX).then(|| {
        format!(
            "required entropy bits of deckSize {queues} and handSize {hand} should not be greater than {HASH_BITS_MAX}"
        )
    })
}

/// The number of hash bits that are needed to select the queues of a flow.
#[allow(clippy::cast_precision_loss, clippy::cast_possible_truncation)] // Both numbers are below ten million.
fn entropy_bits(queues: i64, hand: i64) -> i64 {
    ((queues as f64).log2() * hand as f64).ceil() as i64
}
