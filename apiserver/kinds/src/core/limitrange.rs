//! LimitRanges: bounds for the resources of pods, containers and claims, and the defaults for containers.
//!
//! Upstream: `pkg/registry/core/limitrange`, `pkg/apis/core/validation`.

use std::collections::BTreeSet;

use api_objects::pod_resources::quantities::{ResourceQuantities, resources_at};
use json_tree::{Map, Value};

use super::pod::defaults::round_quantities;
use super::pod::resource_names::may_overcommit;
use super::pod::validate::resources::{container_name, resource_name};
use crate::field::{self, FieldError, FieldErrors, FieldPath};
use crate::meta;
use crate::names::{qualified_name, subdomain_rule};
use crate::quantity::Quantity;
use crate::tree::{at_mut, list_at, list_at_mut, map_at, set, str_at};
use crate::{ResourceDescriptor, Strategy, Subresource};

/// From this number of units on, upstream compares whole units instead of thousandths.
const MILLI_MAX: i64 = i64::MAX / 1000;

pub(super) struct LimitRangeStrategy;

impl Strategy for LimitRangeStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("", "v1", "limitranges")
    }

    fn default(&self, obj: &mut Value) {
        for item in list_at_mut(obj, "spec.limits") {
            for list in ["max", "min", "default", "defaultRequest", "maxLimitRequestRatio"] {
                if let Some(quantities) = at_mut(item, list) {
                    round_quantities(quantities);
                }
            }

            if str_at(item, "type") == "Container" {
                default_container(item);
            }
        }
    }

    /// Upstream uses the uid as the name of a LimitRange without one.
    fn prepare_create(&self, obj: &mut Value) {
        if str_at(obj, "metadata.name").is_empty() {
            let uid = str_at(obj, "metadata.uid").to_owned();
            set(obj, "metadata.name", uid);
        }
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        let mut errors = meta::validate(obj, true, subdomain_rule);
        let mut seen = BTreeSet::new();

        for (index, item) in list_at(obj, "spec.limits").iter().enumerate() {
            let path = FieldPath::new("spec.limits");
            let path = path.index(index);
            let ty = str_at(item, "type");
            errors.extend(type_errors(ty, &path.child("type")));

            if !seen.insert(ty) {
                errors.push(field::duplicate(&path.child("type"), ty));
            }

            errors.extend(item_errors(item, &path));
        }

        errors
    }

    fn validate_update(&self, _sub: Subresource, new: &Value, _old: &Value) -> FieldErrors {
        self.validate(new)
    }

    fn create_on_update(&self) -> bool {
        true
    }
}

/// The default limit is the maximum. The default request is the default limit, or else the minimum.
fn default_container(item: &mut Value) {
    let entries = |item: &Value, name: &str| map_at(item, name).cloned().unwrap_or_default();

    for (name, source) in [
        ("default", "max"),
        ("defaultRequest", "default"),
        ("defaultRequest", "min"),
    ] {
        let mut filled: Map = entries(item, name);

        for (resource, amount) in entries(item, source) {
            filled.entry(resource).or_insert(amount);
        }

        if !filled.is_empty() {
            set(item, name, filled);
        }
    }
}

fn type_errors(ty: &str, path: &FieldPath) -> FieldErrors {
    let errors: FieldErrors = field::invalid_each(path, ty, qualified_name(ty));
    let known = ["Pod", "Container", "PersistentVolumeClaim"].contains(&ty);

    if errors.is_empty() && !ty.contains('/') && !known {
        return field::invalid(path, ty, "must be a standard limit type or fully qualified").into();
    }

    errors
}

/// The resource lists of one item.
struct LimitRangeItem {
    min: ResourceQuantities,
    max: ResourceQuantities,
    default: ResourceQuantities,
    default_request: ResourceQuantities,
    ratio: ResourceQuantities,
}

fn item_errors(item: &Value, path: &FieldPath) -> FieldErrors {
    let of_pod = str_at(item, "type") == "Pod";
    let mut errors = names(item, "max", path);
    errors.extend(names(item, "min", path));

    for name in ["default", "defaultRequest"] {
        if !of_pod {
            errors.extend(names(item, name, path));
        } else if map_at(item, name).is_some_and(|entries| !entries.is_empty()) {
            errors.push(field::forbidden(
                &path.child(name),
                "may not be specified when `type` is 'Pod'",
            ));
        }
    }

    let is_bounded = ["min", "max"]
        .iter()
        .any(|name| resources_at(item, name).contains_key("storage"));

    if str_at(item, "type") == "PersistentVolumeClaim" && !is_bounded {
        let text = "either minimum or maximum storage value is required, but neither was provided";
        errors.push(field::required(&path.child("limits"), text));
    }

    errors.extend(names(item, "maxLimitRequestRatio", path));

    let defaults = |name| {
        if of_pod {
            ResourceQuantities::new()
        } else {
            resources_at(item, name)
        }
    };

    let item = LimitRangeItem {
        min: resources_at(item, "min"),
        max: resources_at(item, "max"),
        default: defaults("default"),
        default_request: defaults("defaultRequest"),
        ratio: resources_at(item, "maxLimitRequestRatio"),
    };

    let lists = [
        &item.min,
        &item.max,
        &item.default,
        &item.default_request,
        &item.ratio,
    ];

    let resources: BTreeSet<&String> = lists.into_iter().flat_map(ResourceQuantities::keys).collect();

    for resource in resources {
        errors.extend(order_errors(&item, resource, path));

        errors.extend(ratio_errors(
            &item,
            resource,
            &path.child("maxLimitRequestRatio").key(resource),
        ));

        errors.extend(overcommit_error(
            &item,
            resource,
            &path.child("defaultRequest").key(resource),
        ));
    }

    errors
}

fn names(item: &Value, list: &str, path: &FieldPath) -> FieldErrors {
    let of_container = matches!(str_at(item, "type"), "Pod" | "Container");

    let rule = if of_container {
        container_name
    } else {
        resource_name
    };

    let names = map_at(item, list).into_iter().flatten().map(|(name, _)| name);

    names
        .flat_map(|name| rule(name, &path.child(list).key(name)))
        .collect()
}

/// Validates that minimum <= default request <= default limit <= maximum.
fn order_errors(item: &LimitRangeItem, resource: &str, path: &FieldPath) -> FieldErrors {
    let of = |list: &ResourceQuantities| list.get(resource).cloned();
    let min = of(&item.min);
    let max = of(&item.max);
    let default = of(&item.default);
    let request = of(&item.default_request);

    // The smaller value, the greater value, their names, the value in the error, and its list.
    let min_default = ("min value", "default value");

    let pairs = [
        (&min, &max, ("min value", "max value"), &min, "min"),
        (
            &min,
            &request,
            ("min value", "default request value"),
            &request,
            "defaultRequest",
        ),
        (
            &request,
            &max,
            ("default request value", "max value"),
            &request,
            "defaultRequest",
        ),
        (
            &request,
            &default,
            ("default request value", "default limit value"),
            &request,
            "defaultRequest",
        ),
        (&min, &default, min_default, &min, "default"),
        (&default, &max, ("default value", "max value"), &max, "default"),
    ];

    let mut errors = FieldErrors::new();

    for (lesser, greater, (lesser_name, greater_name), shown, list) in pairs {
        if let (Some(lesser), Some(greater), Some(shown)) = (lesser, greater, shown)
            && lesser > greater
        {
            let text = format!("{lesser_name} {lesser} is greater than {greater_name} {greater}");

            errors.push(field::invalid(
                &path.child(list).key(resource),
                shown.to_string(),
                text,
            ));
        }
    }

    errors
}

fn ratio_errors(item: &LimitRangeItem, resource: &str, path: &FieldPath) -> FieldErrors {
    let Some(ratio) = item.ratio.get(resource) else {
        return FieldErrors::new();
    };

    let mut errors = FieldErrors::new();

    if ratio.milli_value() < 1000 {
        errors.push(field::invalid(
            path,
            ratio.to_string(),
            format!("ratio {ratio} is less than 1"),
        ));
    }

    if let (Some(min), Some(max)) = (item.min.get(resource), item.max.get(resource)) {
        let fine = [ratio, min, max]
            .iter()
            .all(|quantity| quantity.value() < MILLI_MAX);

        let units = |quantity: &Quantity| {
            if fine {
                quantity.milli_value() as f64 / 1000.0
            } else {
                quantity.value() as f64
            }
        };

        let most = units(max) / units(min);

        if units(ratio) > most {
            let text = format!("ratio {ratio} is greater than max/min = {most:.6}");
            errors.push(field::invalid(path, ratio.to_string(), text));
        }
    }

    errors
}

/// The default limit and the default request must be equal for a resource that cannot be overcommitted.
fn overcommit_error(item: &LimitRangeItem, resource: &str, path: &FieldPath) -> Option<FieldError> {
    let default = item.default.get(resource)?;
    let request = item.default_request.get(resource)?;
    let text = format!("default value {default} must equal to defaultRequest value {request} in {resource}");
    (!may_overcommit(resource) && default != request).then(|| field::invalid(path, request.to_string(), text))
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    /// Compares the default limits and requests of a range with one item.
    fn check(item: Value, default: Value, request: Value) {
        let mut range = json!({"spec": {"limits": [item]}});
        LimitRangeStrategy.default(&mut range);
        let item = &range["spec"]["limits"][0];

        assert_eq!(
            (&item["default"], &item["defaultRequest"]),
            (&default, &request),
            "{item}"
        );
    }

    #[test]
    fn defaults_are_derived_from_the_bounds() {
        let cpu = |amount: &str| json!({"cpu": amount});
        check(json!({"type": "Container", "max": cpu("2")}), cpu("2"), cpu("2"));

        check(
            json!({"type": "Container", "max": cpu("2"), "default": cpu("1")}),
            cpu("1"),
            cpu("1"),
        );

        check(
            json!({"type": "Container", "min": cpu("1")}),
            Value::Null,
            cpu("1"),
        );

        check(json!({"type": "Pod", "max": cpu("2")}), Value::Null, Value::Null);
    }

    #[test]
    fn defaults_must_be_equal_without_overcommitment() {
        let range = json!({"metadata": {"name": "l", "namespace": "n"}, "spec": {"limits": [
            {"type": "Container", "default": {"example.com/gpu": "2"}, "defaultRequest": {"example.com/gpu": "1"}}]}});

        let errors: Vec<String> = LimitRangeStrategy
            .validate(&range)
            .iter()
            .map(ToString::to_string)
            .collect();

        assert_eq!(
            errors,
            [
                r#"spec.limits[0].defaultRequest[example.com/gpu]: Invalid value: "1": default value 2 must equal to defaultRequest value 1 in example.com/gpu"#
            ]
        );
    }
}
