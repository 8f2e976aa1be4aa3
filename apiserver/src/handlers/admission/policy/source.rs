//! Policies with their bindings, compiled once after each change.

use super::constraints::MatchResources;
use super::params::{ParamKind, ParamRef};
use crate::config_files::ManifestFolder;
use crate::handlers::admission::expression::{AdmissionExpression, MatchConditions};
use crate::handlers::admission::from_files::FolderValue;
use crate::handlers::admission::variables::PolicyVariable;
use crate::handlers::admission::watched::WatchedValue;
use crate::state::reviewers::{AdmissionContext, WriteTarget};
use cel_k8s::{CelEnvironment, CelType};
use kinds::tree;
use mvcc::{Entry, Revision, View};
use schema::Tree;
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, LazyLock};

/// A compiled policy. One that validates has no mutations, and one that mutates has no validations.
pub(super) struct CompiledPolicy {
    pub(super) name: Arc<str>,
    revision: Revision,
    pub(super) constraints: MatchResources,
    pub(super) param_kind: Option<ParamKind>,
    /// Whether a request is accepted if an expression fails.
    pub(super) ignores_failures: bool,
    pub(super) variables: Vec<PolicyVariable>,
    pub(super) conditions: MatchConditions,
    pub(super) validations: Vec<PolicyValidation>,
    pub(super) annotations: Vec<PolicyAuditAnnotation>,
    pub(super) mutations: Vec<PolicyMutation>,
    /// Whether the policy runs again if the object changes after it.
    pub(super) is_reinvoked: bool,
    /// Whether an expression uses `namespaceObject`.
    pub(super) uses_namespace: bool,
}

pub(super) struct PolicyValidation {
    pub(super) expression: AdmissionExpression,
    pub(super) message: String,
    pub(super) message_expression: Option<AdmissionExpression>,
    pub(super) reason: String,
}

/// An audit annotation.
pub(super) struct PolicyAuditAnnotation {
    pub(super) key: String,
    pub(super) value: AdmissionExpression,
}

pub(super) struct PolicyMutation {
    pub(super) expression: AdmissionExpression,
    /// Whether the expression returns a JSON patch instead of a configuration.
    pub(super) is_json_patch: bool,
}

/// A binding of a policy.
pub(super) struct PolicyBinding {
    pub(super) name: Arc<str>,
    revision: Revision,
    policy: String,
    /// Absent if the binding is about everything that its policy is about.
    pub(super) constraints: Option<MatchResources>,
    pub(super) params: Option<ParamRef>,
    /// `Deny`, `Warn` and `Audit`.
    pub(super) actions: Vec<String>,
}

/// A policy with at least one binding.
pub(super) struct BoundPolicy {
    pub(super) policy: Arc<CompiledPolicy>,
    pub(super) bindings: Vec<Arc<PolicyBinding>>,
}

/// All effective policies, ordered by name.
#[derive(Default)]
pub(super) struct PolicyIndex {
    policies: Vec<BoundPolicy>,
    /// The positions of the policies that name a resource.
    by_resource: HashMap<String, Vec<usize>>,
    /// The positions of the policies for all resources.
    everywhere: Vec<usize>,
    /// Bindings, also those without a policy, to keep them as long as they do not change.
    bindings: Vec<Arc<PolicyBinding>>,
}

/// Provides the current [`PolicyIndex`].
pub(super) struct PolicySource {
    /// The plural names of policies and of bindings.
    plurals: [&'static str; 2],
    index: WatchedValue<PolicyIndex>,
    files: Option<FolderValue<PolicyIndex>>,
}

impl PolicySource {
    /// `stored_as` are the names of bindings and policies in the store.
    pub(super) fn new(
        plurals: [&'static str; 2],
        stored_as: &'static [&'static str; 2],
        folder: Option<Arc<ManifestFolder>>,
    ) -> Self {
        Self {
            plurals,
            index: WatchedValue::new(stored_as),
            files: folder.map(FolderValue::new),
        }
    }

    pub(super) fn exists(&self, view: &View) -> bool {
        self.files.is_some() || self.index.exists(view)
    }

    /// The policies in files; `None` if the server has no folder for them.
    pub(super) fn of_files(&self) -> Option<Arc<PolicyIndex>> {
        Some(self.files.as_ref()?.current(PolicyIndex::read_files))
    }

    /// The policies as they are stored now; `None` if there are no bindings.
    pub(super) fn current(&self, cluster: &AdmissionContext<'_>) -> Option<Arc<PolicyIndex>> {
        self.index.current(cluster, |view, known| {
            PolicyIndex::read(self.plurals, cluster, view, known)
        })
    }
}

impl PolicyIndex {
    fn read(plurals: [&str; 2], cluster: &AdmissionContext<'_>, view: &View, known: &Self) -> Self {
        let [policies, bindings] = plurals.map(|plural| cluster.catalog.find(super::GROUP, "v1", plural));

        let Some(policies) = policies else {
            return Self::default();
        };

        let Some(kind) = bindings else {
            return Self::default();
        };

        let read_binding = |entry: &Arc<Entry>| {
            let is_same = |known: &&Arc<PolicyBinding>| {
                known.revision == entry.revision && known.name == entry.object.key.name
            };

            if let Some(known) = known.bindings.iter().find(is_same) {
                return Some(known.clone());
            }

            let tree = cluster.codec.tree(kind, entry, entry.revision).ok()?;
            Some(Arc::new(PolicyBinding::read(&tree, entry.revision)))
        };

        let bindings: Vec<Arc<PolicyBinding>> = view
            .list(&kind.stored_as, None, None)
            .filter_map(read_binding)
            .collect();

        let mut by_policy: BTreeMap<&str, Vec<Arc<PolicyBinding>>> = BTreeMap::new();

        for binding in &bindings {
            by_policy
                .entry(&binding.policy)
                .or_default()
                .push(binding.clone());
        }

        let read_policy = |(name, bindings): (&str, Vec<Arc<PolicyBinding>>)| {
            let entry = view.find(&policies.stored_as, "", name)?;
            let known = known.policies.iter().map(|bound| &bound.policy);
            let mut known = known.filter(|known| known.revision == entry.revision && &*known.name == name);

            let policy = match known.next() {
                Some(known) => known.clone(),
                None => {
                    let tree = cluster.codec.tree(policies, entry, entry.revision).ok()?;
                    Arc::new(CompiledPolicy::read(&tree, entry.revision))
                }
            };

            Some(BoundPolicy { policy, bindings })
        };

        let policies: Vec<BoundPolicy> = by_policy.into_iter().filter_map(read_policy).collect();
        Self::of(policies, bindings)
    }

    /// `objects` are policies and bindings in the order of their names.
    fn read_files(objects: &[Tree]) -> Self {
        let (bindings, policies): (Vec<&Tree>, Vec<&Tree>) = objects
            .iter()
            .partition(|object| tree::str_at(object, "kind").ends_with("Binding"));

        let bindings: Vec<Arc<PolicyBinding>> = bindings
            .into_iter()
            .map(|binding| Arc::new(PolicyBinding::read(binding, Revision::ZERO)))
            .collect();

        let mut bound = Vec::new();

        for policy in policies {
            let name = tree::str_at(policy, "metadata.name");
            let own: Vec<_> = bindings
                .iter()
                .filter(|binding| binding.policy == name)
                .cloned()
                .collect();

            if !own.is_empty() {
                bound.push(BoundPolicy {
                    policy: Arc::new(CompiledPolicy::read(policy, Revision::ZERO)),
                    bindings: own,
                });
            }
        }

        Self::of(bound, bindings)
    }

    fn of(policies: Vec<BoundPolicy>, bindings: Vec<Arc<PolicyBinding>>) -> Self {
        let mut index = Self {
            policies,
            bindings,
            ..Self::default()
        };

        for (at, bound) in index.policies.iter().enumerate() {
            let mut resources: Vec<&str> = bound.policy.constraints.resources().collect();
            resources.sort_unstable();
            resources.dedup();

            if resources.contains(&"*") {
                index.everywhere.push(at);
                continue;
            }

            for resource in resources {
                index.by_resource.entry(resource.to_owned()).or_default().push(at);
            }
        }

        index
    }

    /// All policies.
    #[cfg(test)]
    pub(super) fn all(&self) -> &[BoundPolicy] {
        &self.policies
    }

    /// The policies that may be about a resource, in the order of their names.
    pub(super) fn candidates(&self, target: &WriteTarget<'_>) -> impl Iterator<Item = &BoundPolicy> {
        let named = self.by_resource.get(&target.kind.resource.plural);

        let mut places: Vec<usize> = named
            .into_iter()
            .flatten()
            .chain(&self.everywhere)
            .copied()
            .collect();

        places.sort_unstable();
        places.into_iter().map(|at| &self.policies[at])
    }
}

impl PolicyBinding {
    fn read(binding: &Tree, revision: Revision) -> Self {
        let actions = tree::strings_at(binding, "spec.validationActions").into_iter();

        Self {
            name: tree::str_at(binding, "metadata.name").into(),
            revision,
            policy: tree::str_at(binding, "spec.policyName").to_owned(),
            constraints: tree::at(binding, "spec.matchResources").map(MatchResources::read),
            params: tree::at(binding, "spec.paramRef").map(ParamRef::read),
            actions: actions.map(str::to_owned).collect(),
        }
    }
}

impl CompiledPolicy {
    fn read(policy: &Tree, revision: Revision) -> Self {
        static PLAIN: LazyLock<CelEnvironment> = LazyLock::new(|| CelEnvironment::for_admission().composed());
        let param_kind = tree::at(policy, "spec.paramKind").map(ParamKind::read);
        let mut environment = PLAIN.clone();

        if param_kind.is_some() {
            environment = environment.with("params", CelType::Dyn);
        }

        let variables = PolicyVariable::read_all(policy, &mut environment);
        let messages = environment.clone().without_authorizer();
        let validations = tree::list_at(policy, "spec.validations").iter();
        let annotations = tree::list_at(policy, "spec.auditAnnotations").iter();

        let annotation = |annotation: &Tree| PolicyAuditAnnotation {
            key: tree::str_at(annotation, "key").to_owned(),
            value: AdmissionExpression::read(&environment, tree::str_at(annotation, "valueExpression")),
        };

        let validations: Vec<PolicyValidation> = validations
            .map(|validation| PolicyValidation::read(validation, &environment, &messages))
            .collect();

        let annotations: Vec<PolicyAuditAnnotation> = annotations.map(annotation).collect();
        let conditions = MatchConditions::read(&environment, tree::list_at(policy, "spec.matchConditions"));
        let environment = environment.with_mutations();
        let mutations = tree::list_at(policy, "spec.mutations").iter();

        let mutations: Vec<PolicyMutation> = mutations
            .map(|mutation| PolicyMutation::read(mutation, &environment))
            .collect();

        let uses = |expression: &AdmissionExpression| expression.uses("namespaceObject");

        let uses_namespace = variables.iter().any(|variable| variable.uses("namespaceObject"))
            || validations.iter().any(|validation| {
                uses(&validation.expression) || validation.message_expression.as_ref().is_some_and(uses)
            })
            || annotations.iter().any(|annotation| uses(&annotation.value))
            || mutations.iter().any(|mutation| uses(&mutation.expression));

        Self {
            name: tree::str_at(policy, "metadata.name").into(),
            revision,
            constraints: MatchResources::read(
                tree::at(policy, "spec.matchConstraints").unwrap_or(&Tree::Null),
            ),
            param_kind,
            ignores_failures: tree::str_at(policy, "spec.failurePolicy") == "Ignore",
            variables,
            conditions,
            validations,
            annotations,
            mutations,
            is_reinvoked: tree::str_at(policy, "spec.reinvocationPolicy") == "IfNeeded",
            uses_namespace,
        }
    }
}

impl PolicyValidation {
    fn read(validation: &Tree, environment: &CelEnvironment, messages: &CelEnvironment) -> Self {
        let text = |name: &str| tree::str_at(validation, name);
        let message = text("messageExpression");

        Self {
            expression: AdmissionExpression::read(environment, text("expression")),
            message: text("message").trim().to_owned(),
            message_expression: (!message.is_empty()).then(|| AdmissionExpression::read(messages, message)),
            reason: text("reason").to_owned(),
        }
    }
}

impl PolicyMutation {
    fn read(mutation: &Tree, environment: &CelEnvironment) -> Self {
        let is_json_patch = tree::str_at(mutation, "patchType") == "JSONPatch";

        let place = if is_json_patch {
            "jsonPatch.expression"
        } else {
            "applyConfiguration.expression"
        };

        Self {
            expression: AdmissionExpression::read(environment, tree::str_at(mutation, place)),
            is_json_patch,
        }
    }
}
