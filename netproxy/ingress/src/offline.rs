//! The controller and the table of a proxy without an API server and without sockets, for tests and fuzzing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use controller_runtime::{ObjectKey, ObjectMetadata, WorkQueue};
use futures::FutureExt as _;
use json_tree::Value;
use netproxy::model::INGRESS_NAMESPACE;
use netproxy::views::{UntypedObject, text};
use values::patterns::MatchBudget;

use crate::config::{BYTES_MAX, CompiledConfig, INGRESS, KEY};
use crate::control::{CachedObject, IngressPlanner, ObjectPlan, PlanInputKind};
use crate::proxy::effort::POOLED_MAX;
use crate::proxy::table::{self, RoutingTable};

#[cfg(test)]
mod tests;

/// Objects, the configurations that they compile to, and a table with these.
pub struct OfflineIngress {
    planner: IngressPlanner,
    queue: WorkQueue,
    pub(crate) table: Arc<RoutingTable>,
    revision: u64,
    /// The ports that each entrance shares, as on a host with one address.
    shared_ports: BTreeMap<String, BTreeSet<u16>>,
    /// The result of the last plan of each object, by `KIND/NAMESPACE/NAME`.
    pub outcomes: BTreeMap<String, ReportedStatus>,
    /// The number of plans so far.
    pub plans: usize,
}

/// What the controller reports about an object.
#[derive(Debug, Default)]
pub struct ReportedStatus {
    /// The fields of its status.
    pub status: Value,
    /// The reasons and messages of its events.
    pub warnings: Vec<(&'static str, String)>,
}

impl Default for OfflineIngress {
    fn default() -> Self {
        let queue = WorkQueue::new();

        Self {
            planner: IngressPlanner::new(&queue),
            queue,
            table: Arc::default(),
            revision: 0,
            shared_ports: BTreeMap::new(),
            outcomes: BTreeMap::new(),
            plans: 0,
        }
    }
}

impl OfflineIngress {
    /// Creates or replaces an object. It must have the defaults that the API server adds.
    ///
    /// # Panics
    /// The controller does not read its kind, or its metadata is invalid.
    pub fn apply(&mut self, object: &Value) {
        let decoded = controller_runtime::client::decode(&object.to_string()).expect("an object");

        match kind(text(&object["kind"])) {
            PlanInputKind::Settings if object["metadata"]["namespace"] != "kube-system" => {
                self.insert(PlanInputKind::ConfigMap, decoded)
            }
            kind => self.insert(kind, decoded),
        }
    }

    /// Deletes an object.
    pub fn delete(&mut self, kind_name: &str, namespace: &str, name: &str) {
        self.planner.caches[&kind(kind_name)].remove(&ObjectKey::new(namespace, name));
    }

    /// Executes plans until none is due.
    ///
    /// # Panics
    /// A configuration is too large for a Secret, or cannot be read back, or the table lacks something of it.
    pub fn settle(&mut self) {
        let filled: Vec<PlanInputKind> = self.planner.caches.keys().copied().collect();

        while self.queue.depth() > 0 {
            let key = self.queue.next().now_or_never().expect("a key is due");

            let ObjectPlan {
                name,
                plan,
                present: [.., old],
                ..
            } = self.planner.plan(&key, &filled).expect("a kind with plans");

            if !plan.keeps_config {
                self.store(&name, old.as_deref(), plan.config.as_ref());
            }

            self.shared_ports.insert(name, plan.shareable_ports());

            self.outcomes.insert(
                key.name.clone(),
                ReportedStatus {
                    status: plan.status,
                    warnings: plan.warnings,
                },
            );

            self.plans += 1;
            self.queue.done(&key);
        }

        let entrances = self.shared_ports.iter();
        let shared = entrances.flat_map(|(name, ports)| ports.iter().map(|port| (name.clone(), *port)));
        self.table.share(shared.collect());

        let sizes = self.planner.caches[&PlanInputKind::CompiledConfig]
            .all()
            .into_iter()
            .map(|secret| {
                let config = CompiledConfig::decode(&secret).expect("it was read before");

                (
                    config.matches(),
                    config
                        .all_certificates()
                        .map(|certificate| certificate.hosts.len() + certificate.names.len())
                        .sum::<usize>(),
                )
            });

        assert_eq!(
            self.table.size(),
            sizes.fold((0, 0), |sum, size| (sum.0 + size.0, sum.1 + size.1))
        );
    }

    /// The Service that a request to the entrance of the Ingresses goes to, as `NAMESPACE/NAME`. A request that exceeds its
    /// budget has none.
    pub fn backend(&self, host: &str, path: &str) -> Option<String> {
        let (request, ()) = http::Request::get(path).body(()).ok()?.into_parts();
        let address = (INGRESS.to_owned(), 80);
        let mut budget = MatchBudget::new(POOLED_MAX.0, POOLED_MAX.1);

        let found = self.table.with_hosts(&address, host, |hosts| {
            table::select(hosts, path, &request, &mut budget)
        });

        let (rule, _) = found.ok()??;
        Some(rule.backends.first()?.config.service.clone())
    }

    fn insert(&mut self, kind: PlanInputKind, mut object: UntypedObject) {
        self.revision += 1;
        object.metadata.resource_version = self.revision.to_string();
        self.planner.caches[&kind].insert(object.into());
    }

    /// Writes a configuration as the controller does, and reads it as a proxy does.
    fn store(&mut self, name: &str, old: Option<&CachedObject>, new: Option<&CompiledConfig>) {
        let encoded = new.map(CompiledConfig::encode);

        if encoded.as_ref() == old.and_then(|secret| secret.data.get(KEY)) {
            return;
        }

        let old = old
            .and_then(|secret| CompiledConfig::decode(secret))
            .unwrap_or_default();

        let metadata = ObjectMetadata {
            namespace: INGRESS_NAMESPACE.to_owned(),
            name: name.to_owned(),
            ..ObjectMetadata::default()
        };

        let Some(encoded) = encoded else {
            self.table.replace(name, &old, CompiledConfig::default());
            return self.planner.caches[&PlanInputKind::CompiledConfig].remove(&metadata.key());
        };

        assert!(
            encoded.trim_end_matches('=').len() * 3 / 4 <= BYTES_MAX,
            "a part fits into a Secret"
        );

        let secret = UntypedObject {
            metadata,
            data: BTreeMap::from([(KEY.to_owned(), encoded)]),
            ..UntypedObject::default()
        };

        let read = CompiledConfig::decode(&secret).expect("a part can be read back");

        assert!(
            read.encode() == secret.data[KEY],
            "a part is read as it was written"
        );

        self.table.replace(name, &old, read);
        self.insert(PlanInputKind::CompiledConfig, secret);
    }
}

fn kind(name: &str) -> PlanInputKind {
    PlanInputKind::all()
        .find(|kind| kind.resource().kind == name)
        .expect("a kind that the controller reads")
}
