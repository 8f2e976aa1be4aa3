//! Who may write PodCertificateRequests and ClusterTrustBundles. A signer believes the pod and the service account that a request
//! names, and pods trust the bundles of their signer.
//!
//! Upstream: `plugin/pkg/admission/noderestriction`, `plugin/pkg/admission/certificates/ctbattest`,
//! `pkg/registry/certificates/podcertificaterequest`.

use super::certificates::{GROUP, may_use, refuse};
use super::{AdmissionOperation, PluginRequest};
use crate::resources::status::{ApiError, ApiResult, GroupResource};
use access::escalation::changes_only_collection;
use access::rbac::RequestAttributes;
use jiff::{SignedDuration, Timestamp};
use kinds::Subresource;
use kinds::field::{self, FieldPath};
use kinds::tree::{list_at, same_at, str_at};
use schema::Tree;

const REQUESTS: &str = "podcertificaterequests";
const SIGNER: &str = "spec.signerName";
/// How far the start of a new certificate may be from the time of the server.
const SKEW_MAX: SignedDuration = SignedDuration::from_mins(5);

/// The plugin ClusterTrustBundleAttest.
pub(super) fn attest(request: &PluginRequest<'_>, bundle: &Tree, old: Option<&Tree>) -> ApiResult<()> {
    if !request.is_on(GROUP, "clustertrustbundles", Subresource::None)
        || request.operation == AdmissionOperation::Delete
    {
        return Ok(());
    }

    let signer = str_at(bundle, SIGNER);

    if signer.is_empty()
        || old.is_some_and(|old| changes_only_collection(bundle, old))
        || may_use(request, "attest", signer)
    {
        return Ok(());
    }

    Err(refuse(
        request,
        bundle,
        format!("user not permitted to attest for signerName {signer:?}"),
    ))
}

/// The rules for the status of a request that need the user and the clock.
pub(super) fn validate_answer(
    request: &PluginRequest<'_>,
    wanted: &Tree,
    old: Option<&Tree>,
) -> ApiResult<()> {
    const START: &str = "status.notBefore";

    if !request.is_on(GROUP, REQUESTS, Subresource::Status)
        || old.is_some_and(|old| same_at(wanted, old, "status"))
    {
        return Ok(());
    }

    let context = request.context;
    let start = str_at(wanted, START);
    let signer = str_at(wanted, SIGNER);

    let error = if start
        .parse()
        .is_ok_and(|start: Timestamp| start.duration_since(context.now).abs() >= SKEW_MAX)
    {
        field::invalid(
            &FieldPath::new(START),
            start,
            "must be set to within 5 minutes of kube-apiserver's current time",
        )
    } else if !may_use(request, "sign", signer) {
        let text = format!(
            "User {:?} is not permitted to \"sign\" for signer {signer:?}",
            context.user.name
        );

        field::forbidden(&FieldPath::new(SIGNER), text)
    } else {
        return Ok(());
    };

    Err(ApiError::invalid(
        GROUP,
        &request.kind.resource.kind,
        str_at(wanted, "metadata.name"),
        &[error],
    ))
}

/// A part of NodeRestriction: a node requests only the certificates that its own pods mount.
pub(super) fn restrict_node(request: &PluginRequest<'_>, wanted: &Tree, node: &str) -> ApiResult<()> {
    if !request.is_on(GROUP, REQUESTS, request.sub) {
        return Ok(());
    }

    let require = |holds: bool, why: &str| {
        if holds {
            Ok(())
        } else {
            Err(refuse(request, wanted, why.to_owned()))
        }
    };

    let spec = &wanted["spec"];
    let namespace = request.context.namespace();

    let stored = |plural: &'static str, namespace: &str, field: &str| -> ApiResult<Tree> {
        let name = str_at(spec, &format!("{field}Name"));
        let uid = str_at(spec, &format!("{field}UID"));
        let object = request.objects().core(plural, namespace, name);
        let object = object.ok_or_else(|| ApiError::not_found(&GroupResource::new("", plural), name))?;

        require(
            object["metadata"]["uid"] == uid,
            &format!("spec.{field}UID is not the uid of {name:?}"),
        )?;

        Ok(object)
    };

    require(
        request.operation == AdmissionOperation::Create,
        "a node can only create requests",
    )?;

    require(
        spec["nodeName"] == node,
        &format!("spec.nodeName is not the requesting node {node:?}"),
    )?;

    stored("nodes", "", "node")?;
    let pod = stored("pods", namespace, "pod")?;

    require(
        pod["spec"]["nodeName"] == node,
        &format!("the pod does not run on the node {node:?}"),
    )?;

    require(
        pod["metadata"]["annotations"]
            .get("kubernetes.io/config.mirror")
            .is_none(),
        "the pod is a mirror pod",
    )?;

    require(
        same_at(&pod, wanted, "spec.serviceAccountName"),
        "the pod has another service account",
    )?;

    stored("serviceaccounts", namespace, "serviceAccount")?;
    let signer = str_at(wanted, SIGNER);

    let mut sources = list_at(&pod, "spec.volumes")
        .iter()
        .flat_map(|volume| list_at(volume, "projected.sources"));

    let is_mounted = sources.any(|source| source["podCertificate"]["signerName"] == signer);

    let is_granted = || {
        let right = RequestAttributes::resource(
            "request-serviceaccounts-podcertificate-signer",
            GROUP,
            &signer.replace('/', ":"),
        );

        request
            .context
            .check(
                &right
                    .in_namespace(namespace)
                    .named(str_at(spec, "serviceAccountName")),
            )
            .is_ok()
    };

    require(
        is_mounted || is_granted(),
        &format!("the pod has no volume with a certificate of {signer:?}"),
    )
}
