//! Validation of requests and limits, of containers and at pod level.

use std::collections::BTreeSet;

use api_objects::pod_resources::quantities::{aggregate, resources_at};
use api_objects::pod_resources::{is_huge_page, is_pod_level};
use json_tree::{Value, json};

use super::options::PodValidationOptions;
use super::{FieldPath, PodSpecScope, claims};
use crate::core::pod::resource_names::{is_counted, is_extended, is_native, may_overcommit};
use crate::field::{self, FieldError, FieldErrors};
use crate::meta;
use crate::names::qualified_name;
use crate::quantity::{self, Quantity};
use crate::tree::{at, list_at, map_at, str_at};

/// The resource names without a domain that upstream defines, including those of quotas.
pub(crate) const STANDARD: [&str; 20] = [
    "configmaps",
    "cpu",
    "ephemeral-storage",
    "limits.cpu",
    "limits.ephemeral-storage",
    "limits.memory",
    "memory",
    "persistentvolumeclaims",
    "pods",
    "replicationcontrollers",
    "requests.cpu",
    "requests.ephemeral-storage",
    "requests.memory",
    "requests.storage",
    "resourcequotas",
    "secrets",
    "services",
    "services.loadbalancers",
    "services.nodeports",
    "storage",
];

/// The object that has the resources.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ResourceLevel {
    Container,
    Pod,
}

/// Validates a container's resources.
pub(super) fn container(resources: &Value, scope: &PodSpecScope<'_>, path: &FieldPath) -> FieldErrors {
    requirements(
        resources,
        ResourceLevel::Container,
        &scope.claims,
        scope.options,
        path,
    )
}

/// Validates the overhead of a pod, which must be a valid list of limits.
pub(super) fn overhead(spec: &Value, options: &PodValidationOptions, path: &FieldPath) -> FieldErrors {
    let Some(overhead) = at(spec, "overhead") else {
        return FieldErrors::new();
    };

    limits(overhead, options, path)
}

/// Validates a list of limits by the rules for a container without requests.
pub(crate) fn limits(limits: &Value, options: &PodValidationOptions, path: &FieldPath) -> FieldErrors {
    requirements(
        &json!({"limits": limits}),
        ResourceLevel::Container,
        &BTreeSet::new(),
        options,
        path,
    )
}

/// Validates the pod-level resources.
pub(super) fn pod_level(scope: &PodSpecScope<'_>, path: &FieldPath) -> FieldErrors {
    let Some(resources) = at(scope.spec, "resources") else {
        return FieldErrors::new();
    };

    let path = path.child("resources");

    if str_at(scope.spec, "os.name") == "windows" {
        return field::forbidden(&path, "may not be set for a windows pod").into();
    }

    let mut errors = FieldErrors::new();

    if at(resources, "claims").is_some() {
        errors.push(field::forbidden(
            &path.child("claims"),
            "claims may not be set for Resources at pod-level",
        ));
    }

    errors.extend(requirements(
        resources,
        ResourceLevel::Pod,
        &scope.claims,
        scope.options,
        &path,
    ));

    errors.extend(consistency(scope.spec, &path));
    errors
}

/// Validates that the pod-level resources are sufficient for the containers.
fn consistency(spec: &Value, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();
    let requests = resources_at(spec, "resources.requests");

    for (name, sum) in aggregate(spec, "resources.requests") {
        if let Some(request) = requests.get(&name).filter(|request| sum > **request) {
            let text = format!("must be greater than or equal to aggregate container requests of {sum}");

            errors.push(field::invalid(
                &path.child("requests").key(&name),
                request.to_string(),
                text,
            ));
        }
    }

    let limits = resources_at(spec, "resources.limits");

    for (name, sum) in aggregate(spec, "resources.limits") {
        if let Some(limit) = limits
            .get(&name)
            .filter(|limit| is_huge_page(&name) && sum > **limit)
        {
            let text = format!("must be greater than or equal to aggregate container limits of {sum}");

            errors.push(field::invalid(
                &path.child("limits").key(&name),
                limit.to_string(),
                text,
            ));
        }
    }

    for (index, container) in list_at(spec, "containers").iter().enumerate() {
        for (name, own) in resources_at(container, "resources.limits") {
            if let Some(limit) = limits.get(&name).filter(|limit| own > **limit) {
                let path = path.item("containers", index);
                let path = path.key(&name);
                let path = path.child("limits");
                let text = format!("must be less than or equal to pod limits of {limit}");
                errors.push(field::invalid(&path, own.to_string(), text));
            }
        }
    }

    errors
}

fn requirements(
    resources: &Value,
    level: ResourceLevel,
    of_pod: &BTreeSet<&str>,
    options: &PodValidationOptions,
    path: &FieldPath,
) -> FieldErrors {
    let limits = map_at(resources, "limits");
    let requests = map_at(resources, "requests");
    let limits_path = path.child("limits");
    let requests_path = path.child("requests");
    let mut errors = FieldErrors::new();

    for (name, limit) in limits.into_iter().flatten() {
        let limit = &quantity::of(limit);
        errors.extend(entry(name, limit, level, &limits_path.key(name)));
        errors.extend(huge_page_amount(name, limit, options, &limits_path.key(name)));
    }

    for (name, request) in requests.into_iter().flatten() {
        let request = &quantity::of(request);
        errors.extend(entry(name, request, level, &requests_path.key(name)));

        match limits
            .and_then(|limits| limits.get(name))
            .map(quantity::of)
            .as_ref()
        {
            Some(limit) if request != limit && !may_overcommit(name) => {
                let text = format!("must be equal to {name} limit of {limit}");
                errors.push(field::invalid(&requests_path, request.to_string(), text));
            }
            Some(limit) if request > limit => {
                let text = format!("must be less than or equal to {name} limit of {limit}");
                errors.push(field::invalid(&requests_path, request.to_string(), text));
            }
            None if !may_overcommit(name) => {
                let text = "Limit must be set for non overcommitable resources";
                errors.push(field::required(&limits_path, text));
            }
            _ => {}
        }

        errors.extend(huge_page_amount(name, request, options, &requests_path.key(name)));
    }

    let has = |is_it: fn(&str) -> bool| {
        [limits, requests]
            .iter()
            .flatten()
            .any(|all| all.keys().any(|name| is_it(name)))
    };

    if !has(is_ordinary) && has(is_huge_page) {
        errors.push(field::forbidden(path, "HugePages require cpu or memory"));
    }

    if let claims @ [_, ..] = list_at(resources, "claims") {
        errors.extend(claims::references(claims, of_pod, &path.child("claims")));
    }

    errors
}

/// Whether a resource is CPU or memory, which are valid at each level and may have fractions.
fn is_ordinary(name: &str) -> bool {
    matches!(name, "cpu" | "memory")
}

/// Validates the name and the amount of one resource.
fn entry(name: &str, amount: &Quantity, level: ResourceLevel, path: &FieldPath) -> FieldErrors {
    let mut errors = match level {
        _ if is_ordinary(name) => FieldErrors::new(),
        ResourceLevel::Container => container_name(name, path),
        ResourceLevel::Pod => pod_name(name, path),
    };

    if quantity::is_negative(amount) {
        errors.push(field::invalid(path, amount.to_string(), meta::NOT_NEGATIVE));
    }

    if !is_ordinary(name) && is_counted(name) && !quantity::is_whole(amount) {
        errors.push(field::invalid(path, amount.to_string(), "must be an integer"));
    }

    errors
}

/// Validates a resource name.
pub(crate) fn resource_name(name: &str, path: &FieldPath) -> FieldErrors {
    let errors = field::invalid_each(path, name, qualified_name(name));

    if errors.is_empty() && !name.contains('/') && !STANDARD.contains(&name) && !is_quota_huge_page(name) {
        return field::invalid(path, name, "must be a standard resource type or fully qualified").into();
    }

    errors
}

fn is_quota_huge_page(name: &str) -> bool {
    is_huge_page(name) || name.starts_with("requests.hugepages-")
}

/// Validates the name of a resource that a container can request.
pub(crate) fn container_name(name: &str, path: &FieldPath) -> FieldErrors {
    let mut errors = resource_name(name, path);

    if !name.contains('/') {
        if !matches!(name, "cpu" | "memory" | "ephemeral-storage") && !is_huge_page(name) {
            errors.push(field::invalid(
                path,
                name,
                "must be a standard resource for containers",
            ));
        }
    } else if !is_native(name) && !is_extended(name) {
        errors.push(field::invalid(
            path,
            name,
            "doesn't follow extended resource name standard",
        ));
    }

    errors
}

fn pod_name(name: &str, path: &FieldPath) -> FieldErrors {
    let mut errors = resource_name(name, path);

    if errors.is_empty() && !is_pod_level(name) {
        errors.push(field::not_supported(path, name, &["cpu", "hugepages-", "memory"]));
    }

    errors
}

fn huge_page_amount(
    name: &str,
    amount: &Quantity,
    options: &PodValidationOptions,
    path: &FieldPath,
) -> Option<FieldError> {
    let bad = is_huge_page(name) && !options.any_huge_pages && !is_multiple_of_page(name, amount);

    bad.then(|| {
        let text = format!("{amount} is not positive integer multiple of {name}");
        field::invalid(path, amount.to_string(), text)
    })
}

/// Whether an amount of huge pages is a whole number of pages.
pub(super) fn is_multiple_of_page(name: &str, amount: &Quantity) -> bool {
    let Some(page) = name
        .strip_prefix("hugepages-")
        .and_then(|page| Quantity::parse(page).ok())
    else {
        return false;
    };

    page.sign() > 0 && quantity::is_whole(&page) && amount.value() % page.value() == 0
}
