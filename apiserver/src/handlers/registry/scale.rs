//! The `scale` subresource: the replicas and the selector of an object.
//!
//! Upstream: `pkg/registry/apps/deployment/storage`, `k8s.io/apiextensions-apiserver/pkg/registry/customresource`.

use super::apply::ApplyConfiguration;
use super::body::{self, ExpectedKind};
use super::update::{self, UpdatedObject};
use super::{WriteOutcome, get, managed, patch};
use crate::handlers::custom::conversion;
use crate::resources::catalog::ServedKind;
use crate::resources::encoding::negotiate::{self, AcceptedMedia, PatchType, ResponseShape};
use crate::resources::encoding::render::{self, IncludeObjectPolicy};
use crate::resources::encoding::reply::{self, ApiResponse};
use crate::resources::request::options::{WriteOptions, WriteVerb};
use crate::resources::status::{ApiError, ApiResult, GroupResource};
use crate::resources::storage::codec::ResponseContent;
use crate::state::context::RequestContext;
use bytes::Bytes;
use kinds::autoscaling::scale;
use kinds::{Subresource, tree};
use schema::fields::apply::scale::{self as managers_of, ReplicasField};
use schema::{Schema, Tree};
use std::sync::{Arc, LazyLock};

fn expected() -> ExpectedKind<'static> {
    static SCALE: LazyLock<&Schema> =
        LazyLock::new(|| schema::kind("autoscaling", "v1", "Scale").expect("the schema contains Scale"));

    ExpectedKind {
        schema: *SCALE,
        group: "autoscaling",
        version: "v1",
        kind: "Scale",
    }
}

/// The scale of a stored object, with its field managers, as the base of an update.
fn of(context: &RequestContext, kind: &ServedKind, parent: &Tree) -> ApiResult<Tree> {
    let mut current = kind.scale_of(parent);
    let managers = tree::at(parent, "metadata.managedFields");
    let managers = managers_of::of_parent(managers, &versions(context, kind)).map_err(ApiError::Plain)?;

    if !managers.is_null() {
        tree::set(&mut current, "metadata.managedFields", managers);
    }

    Ok(current)
}

fn replicas(kind: &ServedKind) -> ReplicasField<'_> {
    ReplicasField {
        api_version: &kind.api_version,
        field: kind.replicas_path().split('.').collect(),
    }
}

/// The replicas in each version that has a scale.
fn versions<'a>(context: &'a RequestContext, kind: &'a ServedKind) -> Vec<ReplicasField<'a>> {
    let others = context
        .catalog
        .other_versions(kind)
        .filter(|other| other.scale().is_some());

    std::iter::once(kind).chain(others).map(replicas).collect()
}

fn show(
    context: &RequestContext,
    kind: &ServedKind,
    accepted: AcceptedMedia,
    code: u16,
    parent: &Tree,
) -> ApiResult<ApiResponse> {
    let scale = kind.scale_of(parent);

    match accepted.shape {
        ResponseShape::Table(beta) => {
            let include = IncludeObjectPolicy::parse(context.query.text("includeObject"))?;
            let cells = scale::row(&scale, context.now);
            let table = render::table_of_one(scale::COLUMNS, cells, &scale, include, beta);
            Ok(context.reply(code, accepted, render::encode(&table, accepted)))
        }
        ResponseShape::Partial(beta) => {
            let body = render::encode(&render::partial(&scale, beta), accepted);
            Ok(context.reply(code, accepted, body))
        }
        _ => Ok(reply::bytes(
            code,
            accepted.format.media_type(),
            render::encode(&scale, accepted),
        )),
    }
}

/// Responds with the scale.
pub(super) async fn get(context: &RequestContext, kind: &Arc<ServedKind>) -> ApiResult<ApiResponse> {
    let accepted = context.accept_object()?;
    let view = get::view(context).await?;

    let entry = view
        .get(&context.key(kind))
        .ok_or_else(|| ApiError::not_found(&kind.group_resource, &context.info.path_name))?;

    drop(view);
    let entry = conversion::entry(&context.server, kind, &entry).await?;
    let parent = context.server.codec.tree(kind, &entry, entry.revision)?;

    if kind.scale().is_some() && tree::at(&parent, kind.replicas_path()).is_none() {
        let text = format!(
            "the spec replicas field \".{}\" does not exist",
            kind.replicas_path()
        );

        return Err(ApiError::Internal(text));
    }

    show(context, kind, accepted, 200, &parent)
}

/// Sets the number of replicas to that in the request body.
pub(super) async fn update(
    context: &RequestContext,
    kind: &Arc<ServedKind>,
    bytes: Bytes,
) -> ApiResult<ApiResponse> {
    let accepted = context.accept_object()?;
    negotiate::body_format(context.content_type())?;
    let options = WriteOptions::parse(&context.query, WriteVerb::Update)?;
    let mut wanted = body::decode_as(context, expected(), &bytes, options.validation)?.tree;
    super::create::check_namespace(context, kind, &mut wanted)?;
    update::check_name(context, &wanted)?;

    let written = update::apply(context, kind, Subresource::Scale, &options, |old| {
        if let Some((wanted_uid, stored_uid)) = other_uid(&wanted, old) {
            let key = context.key(kind);
            return Err(update::failed_precondition(
                kind, &key, "UID", wanted_uid, stored_uid,
            ));
        }

        let current = of(context, kind, old)?;
        let mut wanted = wanted.clone();
        managed::on_scale(context, expected(), &options, &mut wanted, &current);

        if kind.scale().is_some() {
            // As upstream, this needs no resourceVersion, although other updates of a custom resource do.
            let tree = into_parent(context, kind, &wanted, old, |_| ())?;

            return Ok(UpdatedObject {
                has_managers: true,
                ..UpdatedObject::from_patch(tree, old)
            });
        }

        let tree = into_parent(context, kind, &wanted, old, managed::without_revision)?;

        Ok(UpdatedObject {
            has_managers: true,
            ..UpdatedObject::from(tree)
        })
    })
    .await?;

    answer(context, kind, accepted, &written)
}

/// Patches the scale.
pub(super) async fn patch(
    context: &RequestContext,
    kind: &Arc<ServedKind>,
    bytes: Bytes,
) -> ApiResult<ApiResponse> {
    let accepted = context.accept_object()?;
    let patch_type = negotiate::patch_type(context.content_type())?;
    let options = WriteOptions::parse(&context.query, WriteVerb::Patch(patch_type))?;
    let change = ScalePatch::read(patch_type, &bytes)?;

    let written = update::apply(context, kind, Subresource::Scale, &options, |old| {
        let current = of(context, kind, old)?;
        let wanted = change.apply(context, &options, &current)?;

        // Upstream ignores the uid in a patch for a custom resource.
        if let Some((wanted, have)) = other_uid(&wanted, old).filter(|_| kind.scale().is_none()) {
            let text =
                format!("Precondition failed: UID in precondition: {wanted}, UID in object meta: {have}");

            let resource =
                GroupResource::new(&kind.resource.group, format!("{}/scale", kind.resource.plural));

            return Err(ApiError::conflict(&resource, &context.info.path_name, text));
        }

        let tree = into_parent(context, kind, &wanted, old, |_| ())?;

        Ok(UpdatedObject {
            has_managers: true,
            ..UpdatedObject::from_patch(tree, old)
        })
    })
    .await?;

    answer(context, kind, accepted, &written)
}

/// The uids of a scale and of the object, if the scale is for another object with this name.
fn other_uid<'a>(scale: &'a Tree, parent: &'a Tree) -> Option<(&'a str, &'a str)> {
    let [wanted, have] = [scale, parent].map(|tree| tree::str_at(tree, "metadata.uid"));
    (!wanted.is_empty() && wanted != have).then_some((wanted, have))
}

/// A parsed patch or apply configuration for a scale.
enum ScalePatch {
    Patch(patch::ParsedPatch),
    Apply(ApplyConfiguration),
}

impl ScalePatch {
    fn read(patch_type: PatchType, bytes: &[u8]) -> ApiResult<Self> {
        match patch_type {
            PatchType::Apply => ApplyConfiguration::read(bytes).map(Self::Apply),
            other => patch::ParsedPatch::read(other, bytes).map(Self::Patch),
        }
    }

    fn apply(&self, context: &RequestContext, options: &WriteOptions, current: &Tree) -> ApiResult<Tree> {
        match self {
            Self::Apply(config) => config.on_scale(context, expected(), options, current),
            Self::Patch(patch) => {
                let mut wanted =
                    patch.apply(context, expected(), current, &Tree::Null, options.validation)?;

                managed::on_scale(context, expected(), options, &mut wanted, current);
                Ok(wanted)
            }
        }
    }
}

/// Returns the object with the replicas of the scale, and with the field managers of the scale mapped to the
/// object's fields.
fn into_parent(
    context: &RequestContext,
    kind: &ServedKind,
    wanted: &Tree,
    old: &Tree,
    prepare: impl FnOnce(&mut Tree),
) -> ApiResult<Tree> {
    // The kind itself checks the replicas of a custom resource.
    if kind.scale().is_none() {
        check(context, wanted)?;
    }

    let mut parent = old.clone();
    prepare(&mut parent);
    let field = kind.replicas_path();
    scale::apply(wanted, &mut parent, field);

    if kind.custom.is_some() && !kind.converts {
        // The object around the replicas may be new, and have defaults. A read that converts adds those of the stored version.
        schema::default::apply(&kind.schema, &mut parent)?;
    }

    let [before, after] = [old, wanted].map(|tree| tree::at(tree, "metadata.managedFields"));
    let managers = managers_of::to_parent(before, after, &replicas(kind), &versions(context, kind));

    match managers.map_err(ApiError::Plain)? {
        Tree::Null => drop(tree::remove(&mut parent, "metadata.managedFields")),
        managers => tree::set(&mut parent, "metadata.managedFields", managers),
    }

    Ok(parent)
}

fn check(context: &RequestContext, wanted: &Tree) -> ApiResult<()> {
    let mut named = wanted.clone();

    if tree::str_at(&named, "metadata.namespace").is_empty() {
        tree::set(&mut named, "metadata.namespace", context.namespace());
    }

    let errors = scale::validate(&named);

    if errors.is_empty() {
        Ok(())
    } else {
        Err(ApiError::invalid(
            "autoscaling",
            "Scale",
            &context.info.path_name,
            &errors,
        ))
    }
}

fn answer(
    context: &RequestContext,
    kind: &ServedKind,
    accepted: AcceptedMedia,
    written: &WriteOutcome,
) -> ApiResult<ApiResponse> {
    let content = match written {
        WriteOutcome::Created(entry) | WriteOutcome::Updated(entry) => {
            ResponseContent::Entry(entry, entry.revision)
        }
        WriteOutcome::WouldCreate(tree) | WriteOutcome::NotStored(tree) => ResponseContent::Tree(tree),
    };

    show(
        context,
        kind,
        accepted,
        200,
        &*context.server.codec.content_tree(kind, content)?,
    )
}
