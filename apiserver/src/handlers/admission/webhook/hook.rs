//! Webhooks as they are configured. A configuration is parsed once after each change, and its webhooks keep
//! their connections until then.
//!
//! Upstream: `k8s.io/apiserver/pkg/admission/configuration`.

use crate::config_files::ManifestFolder;
use crate::handlers::admission::expression::MatchConditions;
use crate::handlers::admission::from_files::FolderValue;
use crate::handlers::admission::rule::{self, RuleWithOperations};
use crate::handlers::admission::selectors::AdmissionSelectors;
use crate::handlers::admission::self_repair;
use crate::handlers::admission::watched::WatchedValue;
use crate::remote::{ANSWER_BYTES_MAX, KubeconfigUsers, WebhookClient};
use crate::resources::catalog::ServedKind;
use crate::state::reviewers::{AdmissionContext, WriteTarget};
use cel_k8s::CelEnvironment;
use kinds::tree;
use mvcc::{Entry, Revision, View};
use schema::Tree;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

/// Time limit of a call if the configuration has none.
const DEFAULT_TIMEOUT_SECONDS: u64 = 10;

/// One webhook.
pub(super) struct AdmissionWebhook {
    pub(super) configuration: String,
    pub(super) name: String,
    rules: Vec<RuleWithOperations>,
    /// Whether rules also match the same objects in other versions.
    matches_equivalent: bool,
    pub(super) selectors: AdmissionSelectors,
    /// Whether a write is accepted if the webhook does not answer.
    pub(super) ignores_failures: bool,
    pub(super) supports_dry_run: bool,
    /// Whether the webhook is called again if the object changes after its call.
    pub(super) is_reinvoked: bool,
    pub(super) timeout: Duration,
    /// The version of AdmissionReview that it is sent.
    pub(super) version: &'static str,
    pub(super) conditions: MatchConditions,
    pub(super) client: WebhookClient,
}

impl AdmissionWebhook {
    fn read(configuration: &str, hook: &Tree, users: &KubeconfigUsers) -> Self {
        static ENVIRONMENT: LazyLock<CelEnvironment> = LazyLock::new(CelEnvironment::for_admission);
        let text = |name: &str| tree::str_at(hook, name);
        let versions = tree::strings_at(hook, "admissionReviewVersions");

        let version = versions.iter().find_map(|version| match *version {
            "v1" => Some("v1"),
            "v1beta1" => Some("v1beta1"),
            _ => None,
        });

        let seconds = tree::int_at(hook, "timeoutSeconds").and_then(|seconds| u64::try_from(seconds).ok());

        Self {
            configuration: configuration.to_owned(),
            name: text("name").to_owned(),
            rules: tree::list_at(hook, "rules")
                .iter()
                .map(RuleWithOperations::read)
                .collect(),
            matches_equivalent: text("matchPolicy") != "Exact",
            selectors: AdmissionSelectors::read(hook),
            ignores_failures: text("failurePolicy") == "Ignore",
            supports_dry_run: matches!(text("sideEffects"), "None" | "NoneOnDryRun"),
            is_reinvoked: text("reinvocationPolicy") == "IfNeeded",
            timeout: Duration::from_secs(seconds.unwrap_or(DEFAULT_TIMEOUT_SECONDS)),
            version: version.unwrap_or("v1"),
            conditions: MatchConditions::read(&ENVIRONMENT, tree::list_at(hook, "matchConditions")),
            client: WebhookClient::read(
                tree::at(hook, "clientConfig").unwrap_or(&Tree::Null),
                ANSWER_BYTES_MAX,
            )
            .with_credentials(users),
        }
    }

    /// The kind in whose version the webhook sees the object; `None` if no rule matches.
    pub(super) fn kind<'a>(&self, target: &WriteTarget<'a>) -> Option<&'a ServedKind> {
        rule::matching_kind(self.rules.iter(), target, self.matches_equivalent)
    }
}

/// A stored configuration.
struct ParsedWebhookConfig {
    name: Arc<str>,
    revision: Revision,
    hooks: Vec<Arc<AdmissionWebhook>>,
}

/// The webhooks of all configurations of one kind, in the order in which they are called: by the name of the
/// configuration, and then as in its list.
#[derive(Default)]
pub(super) struct WebhookList {
    configurations: Vec<Arc<ParsedWebhookConfig>>,
    all: Vec<Arc<AdmissionWebhook>>,
}

/// The webhooks that may see a write.
pub(super) struct EligibleWebhooks {
    from_files: Option<Arc<Vec<AdmissionWebhook>>>,
    stored: Option<Arc<WebhookList>>,
}

impl EligibleWebhooks {
    /// The webhooks in the order in which they are called.
    pub(super) fn iter(&self) -> impl Iterator<Item = &AdmissionWebhook> {
        let from_files = self.from_files.as_deref().map_or(&[][..], Vec::as_slice);
        let stored = self.stored.as_deref().map_or(&[][..], |list| list.all.as_slice());
        from_files.iter().chain(stored.iter().map(Arc::as_ref))
    }
}

/// Provides the webhooks of one kind of configurations, from the store and from files.
pub(super) struct WebhookSource {
    plural: &'static str,
    hooks: WatchedValue<WebhookList>,
    files: Option<FolderValue<Vec<AdmissionWebhook>>>,
    users: KubeconfigUsers,
}

impl WebhookSource {
    /// The webhooks of a resource, whose name in the store is `stored_as`.
    pub(super) fn new(
        plural: &'static str,
        stored_as: &'static [&'static str; 1],
        folder: Option<Arc<ManifestFolder>>,
        users: KubeconfigUsers,
    ) -> Self {
        Self {
            plural,
            hooks: WatchedValue::new(stored_as),
            files: folder.map(FolderValue::new),
            users,
        }
    }

    pub(super) fn exists(&self, view: &View) -> bool {
        self.files.is_some() || self.hooks.exists(view)
    }

    /// The webhooks as they are configured now. Only those from files see configurations, so that a broken stored one can
    /// always be deleted.
    pub(super) fn eligible(&self, target: &WriteTarget<'_>) -> EligibleWebhooks {
        let cluster = &target.cluster;
        let files = self.files.as_ref();

        let stored = if self_repair::is_configuration(target) {
            None
        } else {
            self.hooks
                .current(cluster, |view, known| self.read(cluster, view, known))
        };

        EligibleWebhooks {
            from_files: files.map(|files| files.current(|objects| self.read_files(objects))),
            stored,
        }
    }

    fn read_files(&self, configurations: &[Tree]) -> Vec<AdmissionWebhook> {
        let mut hooks = Vec::new();

        for configuration in configurations {
            let name = tree::str_at(configuration, "metadata.name");

            for hook in tree::list_at(configuration, "webhooks") {
                hooks.push(AdmissionWebhook::read(name, hook, &self.users));
            }
        }

        hooks
    }

    fn read(&self, cluster: &AdmissionContext<'_>, view: &View, known: &WebhookList) -> WebhookList {
        let Some(kind) = cluster.catalog.find(super::GROUP, "v1", self.plural) else {
            return WebhookList::default();
        };

        let read = |entry: &Arc<Entry>| {
            let name = &entry.object.key.name;
            let mut known = known.configurations.iter();

            if let Some(known) = known.find(|known| known.revision == entry.revision && known.name == *name) {
                return Some(known.clone());
            }

            let tree = cluster.codec.tree(kind, entry, entry.revision).ok()?;
            let hooks = tree::list_at(&tree, "webhooks").iter();

            let hooks = hooks
                .map(|hook| Arc::new(AdmissionWebhook::read(name, hook, &self.users)))
                .collect();

            Some(Arc::new(ParsedWebhookConfig {
                name: name.clone(),
                revision: entry.revision,
                hooks,
            }))
        };

        let configurations: Vec<_> = view.list(&kind.stored_as, None, None).filter_map(read).collect();

        let all = configurations
            .iter()
            .flat_map(|configuration| configuration.hooks.iter().cloned())
            .collect();

        WebhookList { configurations, all }
    }
}
