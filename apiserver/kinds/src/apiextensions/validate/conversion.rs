//! How objects are converted between the versions of a definition.

use json_tree::Value;

use super::label;
use crate::field::{self, FieldErrors, FieldPath};
use crate::names::{dns_subdomain, port_number};
use crate::tree::{at, int_at, str_at, strings_at};

/// Versions of ConversionReview that the server can send.
const REVIEWS: [&str; 2] = ["v1", "v1beta1"];

pub(super) fn validate(conversion: Option<&Value>, path: &FieldPath) -> FieldErrors {
    let Some(conversion) = conversion else {
        return FieldErrors::new();
    };

    let config_path = path.child("webhookClientConfig");
    let reviews_path = path.child("conversionReviewVersions");
    let config = at(conversion, "webhook.clientConfig");
    let reviews = strings_at(conversion, "webhook.conversionReviewVersions");
    let mut errors = FieldErrors::new();

    match str_at(conversion, "strategy") {
        "Webhook" => {
            errors.extend(match config {
                None => FieldErrors::from(field::required(
                    &config_path,
                    "required when strategy is set to Webhook",
                )),
                Some(config) => client_config(config, &config_path),
            });

            errors.extend(review_versions(
                &reviews,
                at(conversion, "webhook.conversionReviewVersions"),
                &reviews_path,
            ));

            return errors;
        }
        "None" => {}
        "" => errors.push(field::required(&path.child("strategy"), "")),
        other => errors.push(field::not_supported(
            &path.child("strategy"),
            other,
            &["None", "Webhook"],
        )),
    }

    let text = "should not be set when strategy is not set to Webhook";

    if config.is_some() {
        errors.push(field::forbidden(&config_path, text));
    }

    if !reviews.is_empty() {
        errors.push(field::forbidden(&reviews_path, text));
    }

    errors
}

fn client_config(config: &Value, path: &FieldPath) -> FieldErrors {
    match (at(config, "url").and_then(Value::as_str), at(config, "service")) {
        (Some(address), None) => url(address, &path.child("url")),
        (None, Some(service)) => self::service(service, &path.child("service")),
        _ => field::required(path, "exactly one of url or service is required").into(),
    }
}

fn url(address: &str, path: &FieldPath) -> FieldErrors {
    const FORM: &str = "; desired format: https://host[/path]";
    let (scheme, rest) = address.split_once("://").unwrap_or(("", address));
    let (rest, fragment) = rest.split_once('#').unwrap_or((rest, ""));
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));

    let authority = if scheme.is_empty() {
        ""
    } else {
        rest.split('/').next().unwrap_or_default()
    };

    let (user, host) = authority
        .rsplit_once('@')
        .map_or((None, authority), |(user, host)| (Some(user), host));

    let mut errors = FieldErrors::new();

    if scheme != "https" {
        errors.push(field::invalid(
            path,
            scheme,
            format!("'https' is the only allowed URL scheme{FORM}"),
        ));
    }

    if host.is_empty() {
        errors.push(field::invalid(
            path,
            host,
            format!("host must be specified{FORM}"),
        ));
    }

    if let Some(user) = user {
        errors.push(field::invalid(
            path,
            user,
            "user information is not permitted in the URL",
        ));
    }

    if !fragment.is_empty() {
        errors.push(field::invalid(
            path,
            fragment,
            "fragments are not permitted in the URL",
        ));
    }

    if !query.is_empty() {
        errors.push(field::invalid(
            path,
            query,
            "query parameters are not permitted in the URL",
        ));
    }

    errors
}

fn service(service: &Value, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();

    for name in ["name", "namespace"]
        .into_iter()
        .filter(|name| str_at(service, name).is_empty())
    {
        errors.push(field::required(&path.child(name), ""));
    }

    let port = int_at(service, "port").unwrap_or(443);

    if let Some(problem) = port_number(port) {
        errors.push(field::invalid(
            &path.child("port"),
            port,
            format!("port is not valid: {problem}"),
        ));
    }

    let value = str_at(service, "path");
    let path = path.child("path");

    if matches!(value, "" | "/") {
        return errors;
    }

    if !value.starts_with('/') {
        errors.push(field::invalid(&path, value, "must start with a '/'"));
    }

    let steps = value.strip_prefix('/').unwrap_or(value);

    for (index, step) in steps.strip_suffix('/').unwrap_or(steps).split('/').enumerate() {
        if step.is_empty() {
            errors.push(field::invalid(
                &path,
                value,
                format!("segment[{index}] may not be empty"),
            ));

            continue;
        }

        let problems = dns_subdomain(step).into_iter();
        errors.extend(problems.map(|text| field::invalid(&path, value, format!("segment[{index}]: {text}"))));
    }

    errors
}

fn review_versions(versions: &[&str], value: Option<&Value>, path: &FieldPath) -> FieldErrors {
    if versions.is_empty() {
        return field::required(path, "").into();
    }

    let mut errors = FieldErrors::new();

    for (index, version) in versions.iter().enumerate() {
        if versions[..index].contains(version) {
            errors.push(field::invalid(&path.index(index), *version, "duplicate version"));
        } else {
            errors.extend(label(version, &path.index(index)));
        }
    }

    if !versions.iter().any(|version| REVIEWS.contains(version)) {
        errors.push(field::invalid(
            path,
            value,
            format!("must include at least one of {}", REVIEWS.join(", ")),
        ));
    }

    errors
}
