//! Jobs. Unless `manualSelector` is set, the server generates the selector from the job's uid.
//!
//! Upstream: `pkg/registry/batch/job`, `pkg/apis/batch/validation`.

use std::sync::LazyLock;

use jiff::Timestamp;
use json_tree::{Map, Value, json};

use super::status::has_condition;
use super::{spec, status, update};
use crate::columns::{self, TableColumn};
use crate::core::podtemplate::container_cell;
use crate::core::workload::template;
use crate::field::{self, BadValue, FieldError, FieldErrors, FieldPath};
use crate::names::{dns_label, subdomain_rule};
use crate::tree::{at, bool_at, carry_over, int_at, map_at, set, set_default, str_at};
use crate::{ResourceDescriptor, Strategy, Subresource, Tree, meta};

pub(super) struct JobStrategy;

static RESOURCE: LazyLock<&'static ResourceDescriptor> =
    LazyLock::new(|| ResourceDescriptor::known("batch", "v1", "jobs"));

const UID_LABELS: [&str; 2] = ["controller-uid", UID_LABEL];
const UID_LABEL: &str = "batch.kubernetes.io/controller-uid";
const NAME_LABELS: [&str; 2] = ["job-name", "batch.kubernetes.io/job-name"];

const COLUMNS: &[TableColumn] = &[
    TableColumn::NAME,
    TableColumn::text(
        "Status",
        "Phase of the job, such as Running, Suspended, Complete or Failed.",
    ),
    TableColumn::text(
        "Completions",
        "Number of succeeded pods and of required completions.",
    ),
    TableColumn::text("Duration", "Time from the start to the completion, or until now."),
    TableColumn::AGE,
    TableColumn::text("Containers", "Names of the template's containers.").wide(),
    TableColumn::text("Images", "Images of the template's containers.").wide(),
    TableColumn::text("Selector", "Selector of the pods.").wide(),
];

impl Strategy for JobStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        &RESOURCE
    }

    fn default(&self, obj: &mut Tree) {
        if at(obj, "spec.completions").is_none() && at(obj, "spec.parallelism").is_none() {
            set(obj, "spec.completions", 1);
        }

        set_default(obj, "spec.parallelism", 1);
        let per_index = at(obj, "spec.backoffLimitPerIndex").is_some();
        set_default(obj, "spec.backoffLimit", if per_index { i32::MAX } else { 6 });
        set_default(obj, "spec.completionMode", "NonIndexed");
        set_default(obj, "spec.suspend", false);
        let has_policy = at(obj, "spec.podFailurePolicy").is_some();

        let replacement = if has_policy {
            "Failed"
        } else {
            "TerminatingOrFailed"
        };

        set_default(obj, "spec.podReplacementPolicy", replacement);
        set_default(obj, "spec.manualSelector", false);
        set_default(obj, "spec", json!({}));
        spec::default_template(&mut obj["spec"]);
        self.settle(obj);
    }

    fn settle(&self, obj: &mut Tree) {
        if map_at(obj, "metadata.labels").is_none_or(Map::is_empty) {
            copy_template_labels(obj);
        }
    }

    fn prepare_create(&self, obj: &mut Tree) {
        if bool_at(obj, "spec.manualSelector") != Some(true) {
            generate_selector(obj);
        }

        set(obj, "status", json!({}));
        meta::start_generation(obj);
        template::drop_disabled(obj, None);
    }

    /// The labels that defaulting has copied from the template also get those that were generated.
    fn inherit_labels(&self, obj: &mut Tree) {
        let both = map_at(obj, "metadata.labels").zip(map_at(obj, "spec.template.metadata.labels"));

        if both.is_some_and(|(own, all)| own.iter().all(|(name, value)| all.get(name) == Some(value))) {
            copy_template_labels(obj);
        }
    }

    fn prepare_update(&self, sub: Subresource, new: &mut Tree, old: &Tree) {
        if sub == Subresource::Status {
            carry_over(new, old, "spec");
            return;
        }

        carry_over(new, old, "status");
        template::drop_disabled(new, Some(old));
        meta::count_generation(new, old, &["spec"]);
    }

    fn validate(&self, obj: &Tree) -> FieldErrors {
        job_errors(obj, &spec::JobValidationOptions::default())
    }

    fn validate_update(&self, sub: Subresource, new: &Tree, old: &Tree) -> FieldErrors {
        if sub == Subresource::Status {
            let mut errors = meta::validate_update(new, old);
            errors.extend(status::update_errors(new, old));
            return errors;
        }

        let waivers = spec::JobValidationOptions::of(old);
        let mut errors = job_errors(new, &waivers);
        errors.extend(meta::validate_update(new, old));
        errors.extend(spec::errors(new, &waivers));
        errors.extend(update::errors(new, old));
        errors
    }

    fn warnings(&self, new: &Tree, old: Option<&Tree>) -> Vec<String> {
        let mut warnings = Vec::new();

        match old {
            Some(old) if meta::generation(old) == meta::generation(new) => return warnings,
            Some(_) => {}
            None => warnings.extend(template::name_warning(new)),
        }

        if let Some(spec) = at(new, "spec") {
            warnings.extend(spec::warnings(spec, &FieldPath::new("spec")));
        }

        warnings
    }

    fn columns(&self) -> &'static [TableColumn] {
        COLUMNS
    }

    fn row(&self, obj: &Tree, now: Timestamp) -> Vec<Tree> {
        vec![
            columns::name(obj),
            json!(phase(obj)),
            json!(completions(obj)),
            json!(duration(obj, now)),
            columns::age(obj, now),
            json!(container_cell(obj, "spec.template.spec.containers", "name")),
            json!(container_cell(obj, "spec.template.spec.containers", "image")),
            json!(columns::label_selector(obj, "spec.selector")),
        ]
    }

    fn selectable(&self) -> &'static [&'static str] {
        &["status.successful"]
    }

    fn attributes(&self, obj: &Tree) -> Vec<(&'static str, String)> {
        vec![(
            "status.successful",
            int_at(obj, "status.succeeded").unwrap_or(0).to_string(),
        )]
    }

    fn orphans_by_default(&self) -> bool {
        true
    }

    fn orphaning_warning(&self) -> Option<&'static str> {
        Some(
            "child pods are preserved by default when jobs are deleted; set propagationPolicy=Background to remove them or set propagationPolicy=Orphan to suppress this warning",
        )
    }
}

/// Copies the labels of the template to the job.
fn copy_template_labels(obj: &mut Value) {
    if let Some(labels) = map_at(obj, "spec.template.metadata.labels").cloned() {
        set(obj, "metadata.labels", labels);
    }
}

/// Adds the name and uid to the labels of the template, and the uid to the selector. Existing labels are
/// kept; validation rejects wrong ones.
fn generate_selector(obj: &mut Value) {
    let name = str_at(obj, "metadata.name").to_owned();
    let uid = str_at(obj, "metadata.uid").to_owned();

    let mut labels = map_at(obj, "spec.template.metadata.labels")
        .cloned()
        .unwrap_or_default();

    for label in NAME_LABELS {
        labels.entry(label).or_insert_with(|| json!(name));
    }

    for label in UID_LABELS {
        labels.entry(label).or_insert_with(|| json!(uid));
    }

    set(obj, "spec.template.metadata.labels", labels);

    let mut selected = map_at(obj, "spec.selector.matchLabels")
        .cloned()
        .unwrap_or_default();

    selected.entry(UID_LABEL).or_insert_with(|| json!(uid));
    set(obj, "spec.selector.matchLabels", selected);
}

fn job_errors(obj: &Value, waivers: &spec::JobValidationOptions) -> FieldErrors {
    let mut errors = meta::validate(obj, true, subdomain_rule);
    errors.extend(generated_errors(obj, waivers));
    errors.extend(spec::errors(obj, waivers));
    let completions = int_at(obj, "spec.completions").unwrap_or(0);

    if str_at(obj, "spec.completionMode") == "Indexed" && completions > 0 {
        let name = str_at(obj, "metadata.name");
        let hostname = format!("{name}-{}", completions - 1);

        if !dns_label(&hostname).is_empty() {
            let text = format!("will not able to create pod with invalid DNS label: {hostname}");
            errors.push(field::invalid(&FieldPath::new("metadata.name"), name, text));
        }
    }

    errors
}

/// Validates the labels and the selector that the server generates.
fn generated_errors(obj: &Value, waivers: &spec::JobValidationOptions) -> FieldErrors {
    if bool_at(obj, "spec.manualSelector") == Some(true) || at(obj, "spec.selector").is_none() {
        return FieldErrors::new();
    }

    let name = str_at(obj, "metadata.name");
    let uid = str_at(obj, "metadata.uid");
    let mut errors = FieldErrors::new();

    if uid.is_empty() {
        errors.push(field::required(&FieldPath::new("metadata.uid"), ""));
    }

    let legacy_uid = UID_LABELS[0];
    let legacy_name = NAME_LABELS[0];
    let mut expected = vec![(legacy_uid, uid), (legacy_name, name)];

    if !waivers.old_labels {
        expected.extend([(UID_LABELS[1], uid), (NAME_LABELS[1], name)]);
    }

    for (label, value) in &expected {
        errors.extend(label_error(obj, label, value));
    }

    let labels: Map = expected
        .iter()
        .map(|(label, value)| ((*label).to_owned(), json!(value)))
        .collect();

    let selector = schema::selectors::labels::ParsedLabelSelector::from_tree(at(obj, "spec.selector"));

    if selector.is_ok_and(|selector| !selector.matches(|key| labels.get(key)?.as_str())) {
        let value = crate::core::workload::selector::printed(at(obj, "spec.selector"));

        errors.push(field::invalid(
            &FieldPath::new("spec.selector"),
            value,
            "`selector` not auto-generated",
        ));
    }

    errors
}

fn label_error(obj: &Value, label: &str, expected: &str) -> Option<FieldError> {
    let path = FieldPath::new("spec.template.metadata.labels");
    let path = path.key(label);
    let labels = map_at(obj, "spec.template.metadata.labels");

    match labels
        .and_then(|labels| labels.get(label))
        .and_then(Value::as_str)
    {
        None => Some(field::required(&path, format!("must be '{expected}'"))),
        Some(value) if value != expected => {
            let value = BadValue::Json(Value::Object(labels.cloned().unwrap_or_default()));
            Some(field::invalid(&path, value, format!("must be '{expected}'")))
        }
        Some(_) => None,
    }
}

fn phase(obj: &Value) -> &'static str {
    let first = |words: &[&'static str]| words.iter().copied().find(|word| has_condition(obj, word));

    if let Some(end) = first(&["Complete", "Failed"]) {
        return end;
    }

    if at(obj, "metadata.deletionTimestamp").is_some() {
        return "Terminating";
    }

    first(&["Suspended", "FailureTarget", "SuccessCriteriaMet"]).unwrap_or("Running")
}

fn completions(obj: &Value) -> String {
    let succeeded = int_at(obj, "status.succeeded").unwrap_or(0);

    match (
        int_at(obj, "spec.completions"),
        int_at(obj, "spec.parallelism").unwrap_or(0),
    ) {
        (Some(completions), _) => format!("{succeeded}/{completions}"),
        (None, parallelism) if parallelism > 1 => format!("{succeeded}/1 of {parallelism}"),
        (None, _) => format!("{succeeded}/1"),
    }
}

fn duration(obj: &Value, now: Timestamp) -> String {
    let start = str_at(obj, "status.startTime");
    let end = str_at(obj, "status.completionTime");

    match (start.is_empty(), end.parse::<Timestamp>()) {
        (true, _) => String::new(),
        (false, Ok(end)) => columns::since(start, end),
        (false, Err(_)) => columns::since(start, now),
    }
}
