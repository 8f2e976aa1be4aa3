//! Decides whether an image must be pulled, and pulls it.
//!
//! [`keyring`] and [`providers`] supply credentials, [`registries`] selects mirrors, [`access`] decides which pods may use an
//! image that is already on the node, and [`archives`] imports images from files. [`cluster`] gets pushed and shared images
//! from [`peers`], and [`replicas`] keeps the pushed ones for them.
//!
//! Upstream: `pkg/kubelet/images`.

mod access;
mod archives;
mod cluster;
mod content;
mod failure;
mod hosts;
mod keyring;
mod lookups;
mod names;
mod peers;
mod providers;
mod reference;
mod registries;
mod replicas;
mod sources;
mod unpack;

use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use node_problems::{NodeProblem, NodeProblems};
use proto::cri::{AuthConfig, Image};
use tokio::sync::{OnceCell, watch};

pub use content::{BlobStream, ContentStoreError};
pub use reference::{is_pushed, shown};
pub use registries::RegistryTls;
pub use registries::endpoints::{ImageName, ManifestSource, PullLogin};
pub use sources::{HOSTS_DIR, ImageFiles, ImageSources, PROVIDERS_DIR};

use self::access::{ImageAccess, PullRecords};
use self::archives::ImageArchives;
use self::cluster::ImageOrigin;
use self::failure::{GENERIC_REASON, PullFailure, pull_reason};
use self::keyring::{PullAuth, PullCredential, PullKeyring};
use self::names::ImageNameStore;
use self::peers::ImagePeers;
use self::registries::{PullAttempt, RegistriesConfig};
use crate::events::{EventType, NodeEventRecorder};
use crate::locks::KeyedLocks;
use crate::model::backoff::RetryBackoff;
use crate::model::gates::NodeGates;
use crate::model::spec;
use crate::model::waiting::{ContainerWaiting, PullState};
use crate::objects::PodObjectCache;
use crate::runtime::{ContainerRuntime, RuntimeError, containerd};
use crate::settings::KubeletConfiguration;
use crate::state::StateDb;

/// Number of different errors that the message of a failed pull contains.
const ERRORS_MAX: usize = 8;

/// The result of [`ImagePuller::ensure`].
#[derive(Debug)]
pub enum ImageAvailability {
    /// The node has the image, and the pod may use it.
    Present(Box<Image>),
    /// The pod cannot use the image. `pull` is the new state of the pulls if one has failed just now.
    Absent {
        waiting: ContainerWaiting,
        pull: Option<PullState>,
        retry_at: Option<Timestamp>,
    },
}

/// An image that a pod needs.
#[derive(Clone, Copy)]
pub struct RequiredImage<'a> {
    pub pod: &'a Pod,
    /// The container that events are about; `None` for the pod.
    pub container: Option<&'a str>,
    /// The name in the pod's specification.
    pub image: &'a str,
    /// The pull policy in the pod's specification.
    pub policy: Option<&'a str>,
}

/// The settings of the agent that concern images.
#[derive(Clone, Copy)]
pub struct ImageSettings<'a> {
    pub sources: &'a ImageSources,
    pub kubelet: &'a KubeletConfiguration,
    pub gates: &'a watch::Sender<NodeGates>,
    pub runtime_endpoint: &'a str,
    pub runtime_name: &'a str,
    /// How users bring an image to this node if it cannot be pulled.
    pub advice: Option<&'a str>,
    /// A client of the servers, and the name and the architecture of this node, if images can come from other nodes.
    pub cluster: Option<(&'a kube::Client, &'a str, &'a str)>,
}

/// Checks and pulls images.
#[derive(Clone)]
pub struct ImagePuller {
    pub runtime: Arc<dyn ContainerRuntime>,
    /// Everything but a plain pull needs containerd.
    runtime_name: String,
    /// Source of the pull secrets.
    pub objects: PodObjectCache,
    pub recorder: NodeEventRecorder,
    /// Who may use the images on the node.
    ledger: PullRecords,
    /// How users bring an image to this node if it cannot be pulled.
    advice: Option<String>,
    sources: Arc<ImageSources>,
    gates: watch::Receiver<NodeGates>,
    pub archives: ImageArchives,
    pub peers: Option<Arc<ImagePeers>>,
    names: ImageNameStore,
    /// The repositories at aliases of mirrors that are being pulled.
    aliases: Arc<KeyedLocks>,
    /// Whether the runtime is known to read the files for mirrors and TLS.
    reads_hosts: Arc<AtomicBool>,
}

/// One call of [`ImagePuller::ensure`].
struct EnsureImageRequest<'a> {
    images: &'a ImagePuller,
    wanted: RequiredImage<'a>,
    /// The name with a tag.
    full: String,
    origin: ImageOrigin,
    /// The pod's credentials for the image. Read when they are needed, at most once.
    credentials: OnceCell<Vec<PullCredential>>,
    /// The pull secrets among them that cannot be used, with the reasons.
    unusable: OnceCell<Vec<String>>,
    /// The same as `credentials`, for the logins from credential providers.
    provided: OnceCell<Vec<PullAuth>>,
}

impl ImagePuller {
    /// Continues with the records of an earlier agent.
    pub async fn new(
        settings: ImageSettings<'_>,
        runtime: Arc<dyn ContainerRuntime>,
        state: StateDb,
        (objects, recorder): (PodObjectCache, NodeEventRecorder),
    ) -> Self {
        let ImageSettings {
            sources,
            kubelet,
            gates,
            runtime_endpoint: endpoint,
            runtime_name,
            advice,
            cluster,
        } = settings;

        let socket = PathBuf::from(endpoint.strip_prefix("unix://").unwrap_or(endpoint));

        let peers = |(client, node, architecture): (&kube::Client, &str, &str)| {
            Arc::new(ImagePeers::new(
                client.clone(),
                (node, architecture),
                (Arc::clone(&runtime), &socket),
                (state.clone(), kubelet),
            ))
        };

        ImagePuller {
            peers: cluster.map(peers),
            ledger: PullRecords::new(state.clone(), runtime.as_ref()).await,
            runtime,
            runtime_name: runtime_name.to_owned(),
            objects,
            recorder,
            advice: advice.map(str::to_owned),
            sources: Arc::new(sources.clone()),
            gates: gates.subscribe(),
            names: ImageNameStore::new(&socket),
            archives: ImageArchives::new(sources.files.archives.clone(), socket, state),
            aliases: Arc::default(),
            reads_hosts: Arc::default(),
        }
    }

    /// Does what has to precede the first pod: imports the archives, and checks that the runtime follows the settings.
    pub async fn prepare(&self, problems: &NodeProblems) {
        if self.runtime_name != containerd::NAME {
            return self.report_ignored(problems);
        }

        if let Some(registries) = &self.sources.registries {
            if let Err(error) = self.names.remove_aliases(self.runtime.as_ref()).await {
                tracing::warn!(%error, "failed to remove the names of interrupted pulls");
            }

            if !registries.hosts().is_empty()
                && let Ok(Some(why)) = self.ignored_hosts().await
            {
                tracing::error!(why, "settings for registries have no effect");
            }
        }

        self.archives.import(self.runtime.as_ref()).await;
    }

    /// Reports the settings and the files of this node that would need containerd.
    fn report_ignored(&self, problems: &NodeProblems) {
        let registries = self.sources.registries.iter();
        let hosts = registries.flat_map(|registries| registries.hosts().into_keys());
        let hosts: Vec<String> = hosts
            .filter(|host| !registries::is_alias(&format!("{host}/")))
            .collect();

        problems.set_and_log(NodeProblem::RegistriesIgnored, &hosts);
        problems.set_and_log(NodeProblem::ArchivesIgnored, self.archives.skip());
    }

    /// Says why this node cannot do `what`, unless its runtime is containerd.
    fn needs_containerd(&self, what: &str) -> Option<String> {
        containerd::needed_to(what, &self.runtime_name)
    }

    /// Gives up the pushed images that this node no longer has to keep.
    pub async fn release_pushed(&self) {
        if let Some(peers) = &self.peers {
            peers.release_images().await;
        }
    }

    /// Says why mirrors and TLS settings have no effect, if they have none. The administrator may correct that at any time.
    async fn ignored_hosts(&self) -> Result<Option<String>, RuntimeError> {
        if let Some(why) = self.needs_containerd("use the others") {
            return Ok(Some(format!(
                "Of the settings in registries.yaml, the logins alone apply: {why}. Put mirrors and TLS settings into \
                 the runtime's own configuration; CRI-O reads /etc/containers/registries.conf.d and \
                 /etc/containers/certs.d."
            )));
        }

        if self.reads_hosts.load(Ordering::Relaxed) || reads_hosts(self.runtime.as_ref()).await? {
            self.reads_hosts.store(true, Ordering::Relaxed);
            return Ok(None);
        }

        let fix = self.sources.files.hosts.as_ref().map(|folder| {
            format!(" For containerd, set config_path = {folder:?} in the section registry and restart it.")
        });

        Ok(Some(format!(
            "The container runtime does not read the mirrors, rewrites and TLS settings of registries.yaml; only its \
             logins are used.{}",
            fix.unwrap_or_default()
        )))
    }

    /// Makes an image available to a pod, as the pull policy demands.
    pub async fn ensure(
        &self,
        wanted: RequiredImage<'_>,
        known: Option<PullState>,
        now: Timestamp,
    ) -> ImageAvailability {
        let image = wanted.image;

        let Some(full) = reference::with_tag(image).filter(|full| !registries::is_alias(full)) else {
            let message = format!(
                "Failed to apply default image tag {image:?}: couldn't parse image name {image:?}: invalid reference format"
            );

            self.record(wanted, EventType::Warning, "InspectFailed", &message);
            return absent("InvalidImageName", message, None, None);
        };

        let credentials = OnceCell::new();
        let provided = OnceCell::new();

        let mut request = EnsureImageRequest {
            images: self,
            wanted,
            full,
            origin: ImageOrigin::Registry,
            credentials,
            unusable: OnceCell::new(),
            provided,
        };

        request.origin = match Box::pin(request.find_origin(now)).await {
            ControlFlow::Continue(origin) => origin,
            ControlFlow::Break(availability) => return availability,
        };

        if matches!(request.origin, ImageOrigin::Pushed(_)) {
            return request.pull(None, known, now).await;
        }

        let present = match self.runtime.image(request.full.clone()).await {
            Ok(present) => present,
            Err(error) => {
                let message = format!("Failed to inspect image {image:?}: {error}");
                self.record(wanted, EventType::Warning, "InspectFailed", &message);
                return absent("ImageInspectError", message, None, None);
            }
        };

        match policy(wanted.policy, &request.full) {
            "Always" => request.pull(present, known, now).await,
            policy => {
                // Without access, the pod is not told that the node has the image.
                let usable = match present {
                    Some(present) if request.has_access(&present).await => Some(present),
                    _ => None,
                };

                match usable {
                    Some(present) => {
                        request.announce(&present);
                        request.already_present(present)
                    }
                    None if policy == "Never" => {
                        let hint = self.hint(false, policy);

                        let message = format!(
                            "Container image {image:?} is not present with pull policy of Never{hint}"
                        );

                        self.record(wanted, EventType::Warning, "ErrImageNeverPull", &message);
                        absent("ErrImageNeverPull", message, None, None)
                    }
                    None => request.pull(None, known, now).await,
                }
            }
        }
    }

    /// What the user can do about an image that cannot be pulled. It follows upstream's message.
    fn hint(&self, is_present: bool, policy: &str) -> String {
        if is_present {
            return " (the node has this image; with imagePullPolicy: IfNotPresent the container uses it without a \
                    pull. For the tag latest, the default is Always)"
                .to_owned();
        }

        if let Some(file) = self.archives.outcome().and_then(|outcome| outcome.failed.first()) {
            return match self.needs_containerd("import archives") {
                Some(why) => {
                    format!(" (the node has not imported {file}: {why}; put its images into a registry)")
                }
                None => format!(" (the node could not import {file}; its log has the reason)"),
            };
        }

        match (&self.advice, policy) {
            (None, _) => String::new(),
            (Some(advice), "Always") => format!(" ({advice}; and set imagePullPolicy: IfNotPresent)"),
            (Some(advice), _) => format!(" ({advice})"),
        }
    }

    fn record(&self, wanted: RequiredImage<'_>, severity: EventType, reason: &str, message: &str) {
        match wanted.container {
            Some(container) => self
                .recorder
                .container(wanted.pod, container, severity, reason, message),
            None => self.recorder.pod(wanted.pod, severity, reason, message),
        }
    }
}

impl EnsureImageRequest<'_> {
    fn already_present(&self, image: Image) -> ImageAvailability {
        let name = self.wanted.image;

        let message =
            format!("Container image {name:?} already present on machine and can be accessed by the pod");

        self.record(EventType::Normal, "Pulled", &message);
        ImageAvailability::Present(Box::new(image))
    }

    /// Whether the pod may use an image of the node without asking the registry.
    async fn has_access(&self, image: &Image) -> bool {
        let ledger = &self.images.ledger;

        if self
            .images
            .archives
            .outcome()
            .is_some_and(|outcome| outcome.ids.contains(&image.id))
        {
            return true;
        }

        // A pod can also name an image by its id.
        let names = || image.repo_tags.iter().chain(&image.repo_digests);

        if names().next().is_some() && names().all(|name| reference::is_pushed(name)) {
            return false;
        }

        match ledger.access(image, &self.full) {
            ImageAccess::Everyone => true,
            ImageAccess::AskRegistry => false,
            ImageAccess::WithCredentials
                if ledger.admits(image, &self.full, self.credentials().await).await =>
            {
                true
            }
            ImageAccess::WithCredentials => {
                let owners: Vec<_> = self
                    .provided()
                    .await
                    .iter()
                    .filter_map(|login| login.owner.clone())
                    .collect();

                ledger.admits(image, &self.full, &owners).await
            }
        }
    }

    /// Pulls the image, unless an earlier failure was too recent. `present` is what the pod may know of the node's image.
    async fn pull(
        &self,
        present: Option<Image>,
        known: Option<PullState>,
        now: Timestamp,
    ) -> ImageAvailability {
        let image = self.wanted.image;

        if let Some(pull) = &known
            && let Some(until) = RetryBackoff::until(Some(pull.backoff), pull.backoff.updated, now)
        {
            let message = format!("Back-off pulling image {image:?}");
            self.record(EventType::Normal, "BackOff", &message);

            return absent(
                "ImagePullBackOff",
                format!("{message}: {}", pull.error),
                known.clone(),
                Some(until),
            );
        }

        self.record(EventType::Normal, "Pulling", &format!("Pulling image {image:?}"));
        let begun = std::time::Instant::now();

        let PullFailure {
            reason,
            message: failure,
        } = match self.pull_now().await {
            Ok(pulled) => {
                let took = std::time::Duration::from_millis(begun.elapsed().as_millis() as u64);
                let took = values::duration::format(took);

                let message = format!(
                    "Successfully pulled image {image:?} in {took} ({took} including waiting). Image size: {} bytes.",
                    pulled.size
                );

                self.record(EventType::Normal, "Pulled", &message);
                return ImageAvailability::Present(Box::new(pulled));
            }
            Err(failure) => failure,
        };

        if let Some(unusable) = self.unusable.get() {
            self.report_secrets(unusable);
        }

        let is_usable = match &present {
            Some(present) => self.has_access(present).await,
            None => false,
        };

        let failure = match self.origin {
            ImageOrigin::Pushed(_) => failure,
            _ => {
                failure
                    + &self
                        .images
                        .hint(is_usable, policy(self.wanted.policy, &self.full))
            }
        };

        let message = format!("Failed to pull image {image:?}: {failure}");
        self.record(EventType::Warning, "Failed", &message);

        // The pull took time, and the back-off starts at its end.
        let failed = now + jiff::SignedDuration::try_from(begun.elapsed()).unwrap_or_default();
        let backoff = RetryBackoff::next(known.map(|pull| pull.backoff), failed, failed);
        let error = format!("{reason}: {failure}");
        let retry_at = Some(failed + jiff::SignedDuration::from_secs(1));
        absent(reason, failure, Some(PullState { backoff, error }), retry_at)
    }

    /// Pulls the image and records who may use it.
    async fn pull_now(&self) -> Result<Image, PullFailure> {
        let runtime = self.images.runtime.as_ref();
        let ledger = &self.images.ledger;

        if let (ImageOrigin::Pushed(offer), Some(peers)) = (&self.origin, &self.images.peers) {
            return Ok(Box::pin(self.pull_pushed(peers, offer)).await?);
        }

        let begun = ledger.begin(&self.full).await;
        let begun = begun.map_err(|error| format!("the pull cannot be recorded: {error}"))?;

        let pulled = match (&self.origin, &self.images.peers) {
            (ImageOrigin::Shared, Some(peers)) => Box::pin(self.pull_shared(peers)).await,
            _ => self.pull_with_any().await,
        };

        let result = match pulled {
            Ok((reference, credential)) => match runtime.image(reference).await {
                Ok(Some(pulled)) => Ok((pulled, credential)),
                Ok(None) => Err(PullFailure::from(
                    "the runtime does not report the image after the pull".to_owned(),
                )),
                Err(error) => Err(PullFailure {
                    reason: pull_reason(&error),
                    message: error.to_string(),
                }),
            },
            Err(error) => Err(error),
        };

        let pulled = result
            .as_ref()
            .ok()
            .map(|(image, credential)| (image, credential.clone()));

        ledger.end(begun, &self.full, pulled, runtime).await;
        result.map(|(image, _)| image)
    }

    /// Tries mirrors and logins one after the other. Returns the reference of the image, and the credential that other
    /// pods need to use it.
    async fn pull_with_any(&self) -> Result<(String, Option<PullCredential>), PullFailure> {
        let mut errors = Vec::new();
        let mut reason = None;

        for PullAttempt { name, mirror, login } in self.attempts().await? {
            let (auth, owner) = login.map_or((None, None), |login| (Some(login.auth), login.owner));

            let pulled = match &mirror {
                Some(_) => self.pull_alias(&name, auth).await,
                None => self.images.runtime.pull(name.clone(), auth).await,
            };

            let error = match (pulled, mirror) {
                (Ok(reference), _) => return Ok((reference, owner)),
                (Err(error), None) => {
                    // The first error of the registry itself decides.
                    reason.get_or_insert(pull_reason(&error));
                    error.to_string()
                }
                (Err(error), Some(url)) => {
                    let alias = name.split('/').next().unwrap_or_default();

                    format!(
                        "mirror {url}: {}",
                        error.message.replace(&format!("{alias}/"), "")
                    )
                }
            };

            if !errors.contains(&error) && errors.len() < ERRORS_MAX {
                errors.push(error);
            }
        }

        Err(PullFailure {
            reason: reason.unwrap_or(GENERIC_REASON),
            message: errors.join("; "),
        })
    }

    async fn attempts(&self) -> Result<Vec<PullAttempt>, String> {
        let of_secret = |owner: &PullCredential| PullAuth {
            auth: owner.auth.clone(),
            owner: Some(owner.clone()),
        };

        let mut logins: Vec<PullAuth> = self.credentials().await.iter().map(of_secret).collect();
        logins.extend_from_slice(self.provided().await);

        let Some(registries) = &self.images.sources.registries else {
            // This binds each login to the registry, so that the mirrors in the runtime's own configuration get none.
            return Ok(RegistriesConfig::default().attempts(&self.full, &logins));
        };

        if registries.needs_hosts(&self.full)
            && let Some(why) = self
                .images
                .ignored_hosts()
                .await
                .map_err(|error| error.to_string())?
        {
            self.record(EventType::Warning, "RegistrySettingsIgnored", &why);
            return Ok(registries.without_mirrors().attempts(&self.full, &logins));
        }

        Ok(registries.attempts(&self.full, &logins))
    }

    /// Pulls from the alias of a mirror, and gives the image the name that the pod uses.
    async fn pull_alias(&self, alias: &str, auth: Option<AuthConfig>) -> Result<String, RuntimeError> {
        let runtime = self.images.runtime.as_ref();
        let names = self.images.names.clone();

        // The end of another pull would remove the alias.
        let _guard = self.images.aliases.lock(&reference::repository(alias)).await;
        let id = runtime.pull(alias.to_owned(), auth).await?;
        let from = alias.to_owned();
        let to = self.full.clone();

        // The task ends even if the pod is deleted meanwhile.
        let renamed = tasks::spawn(async move { names.rename(&from, &to).await }).await;
        renamed.map_err(|error| tonic::Status::aborted(error.to_string()))??;
        let is_renamed = |image: &Image| image.id == id && names::aliases(image).next().is_none();

        names::reported(runtime, &self.full, is_renamed)
            .await
            .map(|image| image.id)
    }

    async fn provided(&self) -> &[PullAuth] {
        let ask = || async {
            let images = self.images;
            let repository = reference::repository(&self.full);
            let providers = &images.sources.providers;

            let (logins, failed) = providers
                .logins(&repository, self.wanted.pod, &images.objects)
                .await;

            for name in failed {
                let message =
                    format!("The credential provider {name} failed; the log of the node has the reason.");

                self.record(EventType::Warning, "CredentialProviderFailed", &message);
            }

            logins
        };

        self.provided.get_or_init(ask).await
    }

    async fn credentials(&self) -> &[PullCredential] {
        self.credentials.get_or_init(|| self.read_credentials()).await
    }

    async fn read_credentials(&self) -> Vec<PullCredential> {
        let pod = self.wanted.pod;
        let mut keyring = PullKeyring::default();
        let mut unusable = Vec::new();

        for reference in spec::spec(pod).image_pull_secrets.iter().flatten() {
            let name = &reference.name;

            match self
                .images
                .objects
                .pod_secret((spec::uid(pod), spec::namespace(pod)), name)
                .await
            {
                Ok(Some(secret)) => {
                    if let Err(why) = keyring.add(&secret) {
                        unusable.push(format!("{name}: {why}"));
                    }
                }
                Ok(None) => unusable.push(name.clone()),
                Err(error) => unusable.push(format!("{name}: {error}")),
            }
        }

        // Kubernetes 1.37 reports them only after a pull has failed.
        if self.images.gates.borrow().is_preview {
            let _ = self.unusable.set(unusable);
        } else {
            self.report_secrets(&unusable);
        }

        keyring.matching(&reference::repository(&self.full))
    }

    fn report_secrets(&self, unusable: &[String]) {
        if unusable.is_empty() {
            return;
        }

        let message = format!(
            "Unable to retrieve some image pull secrets ({}); attempting to pull the image may not succeed.",
            unusable.join(", ")
        );

        let reason = "FailedToRetrieveImagePullSecret";
        self.images
            .recorder
            .pod(self.wanted.pod, EventType::Warning, reason, message);
    }

    fn record(&self, severity: EventType, reason: &str, message: &str) {
        self.images.record(self.wanted, severity, reason, message);
    }
}

fn absent(
    reason: &str,
    message: String,
    pull: Option<PullState>,
    retry_at: Option<Timestamp>,
) -> ImageAvailability {
    ImageAvailability::Absent {
        waiting: ContainerWaiting {
            reason: reason.to_owned(),
            message,
        },
        pull,
        retry_at,
    }
}

/// Returns the pull policy. The default depends on the tag.
fn policy<'a>(wanted: Option<&'a str>, full: &str) -> &'a str {
    match wanted {
        Some(policy) if !policy.is_empty() => policy,
        _ if full.ends_with(":latest") => "Always",
        _ => "IfNotPresent",
    }
}

/// Whether the runtime reads the files of [`hosts`]. containerd 2 does not report its folder, so the agent asks for
/// an image of [`hosts::PROBE`]. The error names the address that containerd has tried.
async fn reads_hosts(runtime: &dyn ContainerRuntime) -> Result<bool, RuntimeError> {
    match runtime.pull(format!("{}/probe:1", hosts::PROBE), None).await {
        Err(error) if error.code == tonic::Code::Unavailable => Err(error),
        result => Ok(result.is_err_and(|error| error.message.contains(hosts::PROBE_PATH))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_causes_of_a_failed_pull_have_their_own_reasons() {
        let reason = |message: &str| pull_reason(&RuntimeError::from(tonic::Status::unknown(message)));

        assert_eq!(reason("RegistryUnavailable: no route"), "RegistryUnavailable");
        assert_eq!(reason("SignatureValidationFailed"), "SignatureValidationFailed");
        assert_eq!(reason("no image RegistryUnavailable"), "ErrImagePull");
    }
}
