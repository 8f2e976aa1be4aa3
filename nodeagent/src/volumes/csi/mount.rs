//! Waits for the attachment of a volume, and asks its driver to stage and publish it.
//!
//! The pods of a node share one staged volume, so the agent holds the lock of the volume from the check for other pods until
//! the volume is published. The record of a pod becomes `Ready` only after the change to its `fsGroup`, so that the next
//! attempt repeats a change that has failed.

use std::collections::HashMap;
use std::path::Path;
use std::time::Duration;

use ::controller_runtime::ResourceType;
use api_objects::tree::{list_at, str_at};
use jiff::Timestamp;
use json_tree::{Value, json};
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::api::storage::v1::{CSIDriver, VolumeAttachment};
use proto::plugins::{Abilities, Publish, Stage};
use tokio::time::Instant;
use tonic::Code;

use super::describe::{CsiVolume, texts};
use super::record::{MountPhase, MountRecord, driver, report};
use crate::context::AgentContext;
use crate::model::spec;
use crate::objects::TokenKey;
use crate::plugins::registry::{PluginCallError, PluginSocket};
use crate::registration::csi_node;
use crate::state::StateDb;
use crate::volumes::error::CsiError;
use crate::volumes::{VolumeError, may_hang, ownership};

/// Time after which a pod reports that its volume is not attached, as upstream.
const ATTACH_MAX: Duration = Duration::from_mins(2);
const TOKENS: &str = "csi.storage.k8s.io/serviceAccount.tokens";

/// Makes the volume available at its target, unless it is.
pub(super) async fn ensure(shared: &AgentContext, pod: &Pod, source: &CsiVolume) -> Result<(), VolumeError> {
    let key = format!(
        "{}/{}",
        spec::uid(pod),
        values::csi::unique_name(&source.driver, &source.handle)
    );

    let known = shared.state.get::<MountRecord>(&key)?;
    let is_ready = known.as_ref().is_some_and(MountRecord::is_ready);

    if is_ready && known.as_ref().is_some_and(|known| !known.repeats) {
        // An earlier version has not written the file. The pod does not need it, so a full disk must not stop the pod.
        let _ = write_data(shared, source);
        return Ok(());
    }

    let settings = shared
        .objects
        .tree(&ResourceType::of::<CSIDriver>(), "", &source.driver)
        .await;

    let settings = settings
        .map_err(|error| CsiError::ReadDriver(Box::new(error)))?
        .unwrap_or_default()["spec"]
        .take();

    source.check_mode(&settings)?;
    let socket = driver(shared, &source.driver).await?;

    let abilities: Abilities = socket
        .call("/csi.v1.Node/NodeGetCapabilities", &())
        .await
        .map_err(CsiError::Call)?;

    let mut request = publishing(shared, pod, source, (&settings, &abilities)).await?;

    let mut mounted = MountRecord {
        driver: source.driver.clone(),
        handle: source.handle.clone(),
        target: request.target.clone(),
        staging: request.staging.clone(),
        is_attached: source.staging.is_some() && settings["attachRequired"] != false,
        repeats: settings["requiresRepublish"] == true,
        step: known.map_or(MountPhase::Released, |known| known.step),
    };

    if mounted.is_attached {
        begin(&shared.state, &key, &mut mounted, MountPhase::Attaching).await?;
        request.attachment = attachment(shared, &mounted, &settings).await?;
    }

    let guard = shared.locks.lock(&mounted.unique_name()).await;

    if !is_ready && !mounted.staging.is_empty() && !mounted.others(shared)?.iter().any(MountRecord::is_ready)
    {
        let Publish {
            handle,
            attachment,
            staging,
            usage,
            ..
        } = request.clone();

        let secrets = secrets(shared, pod, source, "nodeStageSecretRef").await?;
        let attributes = texts(&source.spec, "csi.volumeAttributes");

        let request = Stage {
            handle,
            attachment,
            staging,
            usage,
            secrets,
            attributes,
        };

        let staging = stage(
            shared.state.clone(),
            socket.clone(),
            (key.clone(), mounted),
            request,
        );

        mounted = guard.run_to_end(staging).await?;
    }

    begin(&shared.state, &key, &mut mounted, MountPhase::Publishing).await?;

    // From here on, the record of this pod stands for the staged volume.
    shared.state.put::<MountRecord>(&mounted.left_key(), None).await?;
    source.target.parent().map_or(Ok(()), directory)?;
    write_data(shared, source).or_else(|error| if is_ready { Ok(()) } else { Err(error) })?;

    let publishing = async move {
        socket
            .call::<()>("/csi.v1.Node/NodePublishVolume", &request)
            .await
    };

    guard.run_to_end(publishing).await.map_err(CsiError::Call)?;

    if !is_ready && source.changes_group(&settings, &abilities) {
        ownership::give_to_pod(&shared.recorder, &source.target, pod)
            .await
            .map_err(CsiError::ChangeGroup)?;
    }

    begin(&shared.state, &key, &mut mounted, MountPhase::Ready).await
}

fn write_data(shared: &AgentContext, source: &CsiVolume) -> Result<(), VolumeError> {
    let Some((path, data)) = source.data(&shared.options.node_name) else {
        return Ok(());
    };

    let text = format!("{data}\n");

    if std::fs::read_to_string(&path).is_ok_and(|present| present == text) {
        return Ok(());
    }

    std::fs::write(&path, text).map_err(VolumeError::io("write", &path))
}

/// Stages a volume, and returns its new record.
async fn stage(
    state: StateDb,
    socket: PluginSocket,
    (key, before): (String, MountRecord),
    request: Stage,
) -> Result<MountRecord, VolumeError> {
    let mut mounted = before.clone();
    begin(&state, &key, &mut mounted, MountPhase::Staging).await?;

    // The driver may have mounted a share there before.
    may_hang(|| directory(Path::new(&request.staging)))?;

    let Err(error) = socket.call::<()>("/csi.v1.Node/NodeStageVolume", &request).await else {
        return Ok(mounted);
    };

    if is_refusal(&error) {
        state.put(&key, Some(&before)).await?;
    }

    Err(CsiError::Call(error).into())
}

/// Whether the driver has certainly not executed a call. A connection that breaks shows as Unknown or Internal.
fn is_refusal(error: &PluginCallError) -> bool {
    const REFUSALS: [Code; 7] = [
        Code::InvalidArgument,
        Code::NotFound,
        Code::PermissionDenied,
        Code::FailedPrecondition,
        Code::OutOfRange,
        Code::Unimplemented,
        Code::Unauthenticated,
    ];

    matches!(error, PluginCallError::Rpc(error) if REFUSALS.contains(&error.code))
}

async fn begin(
    state: &StateDb,
    key: &str,
    mounted: &mut MountRecord,
    step: MountPhase,
) -> Result<(), VolumeError> {
    if step > mounted.step {
        mounted.step = step;
        state.put(key, Some(&*mounted)).await?;
    }

    Ok(())
}

fn directory(path: &Path) -> Result<(), VolumeError> {
    let created = std::os::unix::fs::DirBuilderExt::mode(&mut std::fs::DirBuilder::new(), 0o750)
        .recursive(true)
        .create(path);

    created.map_err(VolumeError::io("create", path))
}

async fn publishing(
    shared: &AgentContext,
    pod: &Pod,
    source: &CsiVolume,
    (settings, abilities): (&Value, &Abilities),
) -> Result<Publish, CsiError> {
    let mut request = Publish {
        handle: source.handle.clone(),
        attachment: HashMap::new(),
        staging: source.staging(abilities),
        target: source.target.display().to_string(),
        usage: Some(source.usage(pod, abilities)),
        read_only: source.read_only,
        secrets: secrets(shared, pod, source, "nodePublishSecretRef").await?,
        attributes: source.attributes(pod, settings),
    };

    let mut tokens = Value::Null;

    for wanted in list_at(settings, "tokenRequests") {
        let key = TokenKey {
            namespace: spec::namespace(pod).to_owned(),
            service_account: spec::spec(pod).service_account_name.clone().unwrap_or_default(),
            pod_name: spec::name(pod).to_owned(),
            pod_uid: spec::uid(pod).to_owned(),
            audience: str_at(wanted, "audience").to_owned(),
            expiration_seconds: wanted["expirationSeconds"].as_i64().unwrap_or(3600),
        };

        let token = shared
            .objects
            .token(key.clone(), Timestamp::now())
            .await
            .map_err(|error| CsiError::Token(Box::new(error)))?;

        tokens[&key.audience] =
            json!({ "token": token, "expirationTimestamp": shared.objects.token_expiry(&key) });
    }

    if !tokens.is_null() {
        let place = if settings["serviceAccountTokenInSecrets"] == true {
            &mut request.secrets
        } else {
            &mut request.attributes
        };

        place.insert(TOKENS.to_owned(), tokens.to_string());
    }

    Ok(request)
}

/// The content of the Secret that a field of the volume refers to, if it does.
pub(super) async fn secrets(
    shared: &AgentContext,
    pod: &Pod,
    source: &CsiVolume,
    field: &'static str,
) -> Result<HashMap<String, String>, CsiError> {
    let secret = crate::volumes::secret_ref::referenced_secret(shared, pod, &source.spec["csi"][field]).await;

    let data = secret
        .map_err(|error| CsiError::Secret { field, error })?
        .and_then(|secret| secret.data);

    Ok(data
        .into_iter()
        .flatten()
        .map(|(key, value)| (key, String::from_utf8_lossy(&value.0).into_owned()))
        .collect())
}

/// Waits until this node may use the disk of a persistent volume that has no driver.
pub(in crate::volumes) async fn acquire(
    shared: &AgentContext,
    pod: &Pod,
    volume: &str,
) -> Result<(), VolumeError> {
    let mounted = MountRecord {
        driver: values::csi::DISKS.to_owned(),
        handle: volume.to_owned(),
        target: String::new(),
        staging: String::new(),
        is_attached: true,
        repeats: false,
        step: MountPhase::Attaching,
    };

    shared
        .state
        .put(
            &format!("{}/{}", spec::uid(pod), mounted.unique_name()),
            Some(&mounted),
        )
        .await?;

    attachment(shared, &mounted, &Value::Null).await.map(drop)
}

/// Waits until the volume is attached, and returns what the driver has noted about that. The volume is reported as in use
/// first, so that the controller does not detach it after the check.
pub(super) async fn attachment(
    shared: &AgentContext,
    mounted: &MountRecord,
    settings: &Value,
) -> Result<HashMap<String, String>, VolumeError> {
    report(shared).await?;
    let began = Instant::now();
    let node = &shared.options.node_name;
    let id = mounted.unique_name();
    let name = values::csi::attachment_name(&mounted.driver, &mounted.handle, node);

    while began.elapsed() < ATTACH_MAX {
        let object = shared
            .objects
            .required(&ResourceType::of::<Node>(), "", node)
            .await?;

        if list_at(&object, "status.volumesAttached")
            .iter()
            .any(|volume| volume["name"] == id)
        {
            let attachment = shared
                .objects
                .required(&ResourceType::of::<VolumeAttachment>(), "", &name)
                .await?;

            return Ok(texts(&attachment, "status.attachmentMetadata"));
        }

        tokio::time::sleep(Duration::from_millis(100) + began.elapsed() / 20).await;
    }

    // The limit of such a driver changes, so the scheduler may have chosen a node that has no room.
    if settings["nodeAllocatableUpdatePeriodSeconds"].as_i64() > Some(0)
        && let Ok(Some(attachment)) = shared
            .objects
            .tree(&ResourceType::of::<VolumeAttachment>(), "", &name)
            .await
        && attachment["status"]["attachError"]["errorCode"] == Code::ResourceExhausted as i32
    {
        csi_node::update_limit(shared, &mounted.driver).await;
        return Err(CsiError::AttachLimit { attachment: name }.into());
    }

    Err(CsiError::NotAttached { attachment: name }.into())
}
