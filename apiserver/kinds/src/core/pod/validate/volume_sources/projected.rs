//! Validation of projected volumes, which combine several sources in one directory.

use json_tree::Value;

use super::{downward_item, file_mode, key_to_path};
use crate::certificates::{pod_request, signer_name};
use crate::core::pod::internal;
use crate::core::pod::validate::PodValidationOptions;
use crate::core::pod::validate::mounts::unreserved_path;
use crate::core::serviceaccount::token_validity_error;
use crate::field::{self, FieldError, FieldErrors, FieldPath};
use crate::members::SeenSet;
use crate::names::dns_subdomain;
use crate::selector::{SelectorValidationOptions, validate_label_selector};
use crate::tree::{at, int_at, list_at, str_at};

/// Validates a projected volume.
pub(super) fn validate(source: &Value, path: &FieldPath, options: &PodValidationOptions) -> FieldErrors {
    let mut errors: FieldErrors = file_mode(source, "defaultMode", path).into_iter().collect();

    let mut files = ProjectedPaths {
        path,
        taken: SeenSet::new(),
    };

    for (index, source) in list_at(source, "sources").iter().enumerate() {
        let path = path.item("sources", index);
        errors.extend(projection(source, &path, &mut files, options));

        if source.as_object().is_some_and(|sources| sources.len() > 1) {
            errors.push(field::forbidden(
                &path,
                "may not specify more than 1 volume type per source",
            ));
        }
    }

    errors
}

/// The files of one volume, whose paths must be unique.
struct ProjectedPaths<'a> {
    path: &'a FieldPath<'a>,
    taken: SeenSet<&'a str>,
}

impl<'a> ProjectedPaths<'a> {
    /// Adds a file. If its path is already in use, the error contains `owner`.
    fn take(&mut self, file: &'a str, owner: &str) -> Option<FieldError> {
        (!self.taken.insert(file)).then(|| field::invalid(self.path, owner, "conflicting duplicate paths"))
    }
}

fn projection<'a>(
    source: &'a Value,
    path: &FieldPath,
    files: &mut ProjectedPaths<'a>,
    options: &PodValidationOptions,
) -> FieldErrors {
    let mut errors = FieldErrors::new();

    for name in ["secret", "configMap"] {
        if let Some(keyed) = at(source, name) {
            errors.extend(self::keyed(keyed, &path.child(name), files));
        }
    }

    for item in list_at(source, "downwardAPI.items") {
        errors.extend(downward_item(item, &path.child("downwardAPI")));
        let file = str_at(item, "path");

        if !file.is_empty() {
            errors.extend(files.take(file, file));
        }
    }

    if let Some(token) = at(source, "serviceAccountToken") {
        errors.extend(self::token(
            token,
            &path.child("serviceAccountToken"),
            files.path,
            options,
        ));
    }

    if let Some(bundle) = at(source, "clusterTrustBundle") {
        errors.extend(trust_bundle(bundle, &path.child("clusterTrustBundle"), files));
    }

    if let Some(certificate) = at(source, "podCertificate") {
        errors.extend(pod_certificate(certificate, &path.child("podCertificate"), files));
    }

    errors
}

fn keyed<'a>(source: &'a Value, path: &FieldPath, files: &mut ProjectedPaths<'a>) -> FieldErrors {
    let name = str_at(source, "name");
    let mut errors = FieldErrors::new();

    if name.is_empty() {
        errors.push(field::required(&path.child("name"), ""));
    }

    for (index, item) in list_at(source, "items").iter().enumerate() {
        errors.extend(key_to_path(item, &path.child("items").index(index)));
        let file = str_at(item, "path");

        if !file.is_empty() {
            errors.extend(files.take(file, name));
        }
    }

    errors
}

fn token(
    token: &Value,
    path: &FieldPath,
    volume_path: &FieldPath,
    options: &PodValidationOptions,
) -> FieldErrors {
    let seconds = int_at(token, "expirationSeconds").unwrap_or(0);

    let mut errors: FieldErrors = token_validity_error(seconds, &path.child("expirationSeconds"))
        .into_iter()
        .collect();

    match str_at(token, "path") {
        "" => errors.push(field::required(&volume_path.child("path"), "")),
        _ if options.any_token_path => {}
        file => errors.extend(unreserved_path(file, &volume_path.child("path"))),
    }

    errors
}

fn trust_bundle<'a>(bundle: &'a Value, path: &FieldPath, files: &mut ProjectedPaths<'a>) -> FieldErrors {
    let text_of = |name: &str| at(bundle, name).and_then(Value::as_str);
    let mut errors = FieldErrors::new();

    match (text_of("name"), text_of("signerName")) {
        (Some(_), Some(_)) => {
            let value = internal::bad_value("*ClusterTrustBundleProjection", Some(bundle));

            errors.push(field::invalid(
                path,
                value,
                "only one of name and signerName may be used",
            ));
        }
        (Some(name), None) => errors.extend(bundle_name(bundle, name, path)),
        (None, Some(signer)) => {
            if signer.is_empty() {
                errors.push(field::required(
                    &path.child("signerName"),
                    "must be a valid signer name",
                ));
            }

            errors.extend(signer_name::validate(signer, &path.child("signerName")));
            let path = path.child("labelSelector");

            errors.extend(validate_label_selector(
                bundle,
                "labelSelector",
                SelectorValidationOptions::default(),
                &path,
            ));
        }
        (None, None) => errors.push(field::required(
            path,
            "either name or signerName must be specified",
        )),
    }

    let file = str_at(bundle, "path");

    if file.is_empty() {
        errors.push(field::required(&path.child("path"), ""));
    }

    errors.extend(unreserved_path(file, &path.child("path")));
    errors.extend(files.take(file, file));
    errors
}

fn bundle_name(bundle: &Value, name: &str, path: &FieldPath) -> FieldErrors {
    let name_path = path.child("name");
    let mut errors = FieldErrors::new();

    if name.is_empty() {
        errors.push(field::required(&name_path, "must be a valid object name"));
    }

    // The name of a bundle with a signer starts with the signer: `example.com:signer:name`.
    let own = name.rsplit_once(':').map_or(name, |(_, own)| own);
    let text = |rule| format!("not a valid clustertrustbundlename: {rule}");

    errors.extend(
        dns_subdomain(own)
            .into_iter()
            .map(|rule| field::invalid(&name_path, name, text(rule))),
    );

    if let Some(selector) = at(bundle, "labelSelector") {
        let text = "labelSelector must be unset if name is specified";
        errors.push(field::invalid(&path.child("labelSelector"), selector, text));
    }

    errors
}

fn pod_certificate<'a>(
    certificate: &'a Value,
    path: &FieldPath,
    files: &mut ProjectedPaths<'a>,
) -> FieldErrors {
    const KEY_TYPES: [&str; 6] = [
        "RSA3072",
        "RSA4096",
        "ECDSAP256",
        "ECDSAP384",
        "ECDSAP521",
        "ED25519",
    ];

    let mut errors = signer_name::validate(str_at(certificate, "signerName"), &path.child("signerName"));

    errors.extend(pod_request::annotation_errors(
        certificate,
        "userAnnotations",
        path,
    ));

    let key_type = str_at(certificate, "keyType");

    if !KEY_TYPES.contains(&key_type) {
        errors.push(field::not_supported(&path.child("keyType"), key_type, &KEY_TYPES));
    }

    if let Some(seconds) = int_at(certificate, "maxExpirationSeconds") {
        let max = pod_request::seconds_max(str_at(certificate, "signerName"));
        let path = path.child("maxExpirationSeconds");

        if seconds < 3600 {
            let text = "if provided, maxExpirationSeconds must be >= 3600";
            errors.push(field::invalid(&path, seconds, text));
        }

        if seconds > max {
            let text = format!("if provided, maxExpirationSeconds must be <= {max}");
            errors.push(field::invalid(&path, seconds, text));
        }
    }

    let mut any = false;

    for name in ["credentialBundlePath", "keyPath", "certificateChainPath"] {
        let file = str_at(certificate, name);

        if !file.is_empty() {
            any = true;
            errors.extend(unreserved_path(file, &path.child(name)));
            errors.extend(files.take(file, file));
        }
    }

    if !any {
        let text = "specify at least one of credentialBundlePath, keyPath, and certificateChainPath";
        errors.push(field::required(path, text));
    }

    errors
}
