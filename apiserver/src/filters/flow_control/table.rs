//! Parses FlowSchemas and PriorityLevelConfigurations, and matches requests against them.

use super::queues::QueuingConfiguration;
use crate::resources::request::info::RequestInfo;
use access::UserInfo;
use kinds::tree::{int_at, list_at, str_at};
use schema::Tree;
use std::hash::BuildHasher as _;

/// A PriorityLevelConfiguration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PriorityLevelConfiguration {
    pub(super) name: String,
    pub(super) uid: String,
    /// `None` if the level is exempt: requests neither wait nor need seats.
    pub(super) limited: Option<LimitedConfiguration>,
}

/// The fields of a level of type Limited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LimitedConfiguration {
    pub(super) shares: u32,
    pub(super) lendable_percent: u32,
    pub(super) borrowing_percent: Option<u32>,
    pub(super) queuing: Option<QueuingConfiguration>,
}

impl PriorityLevelConfiguration {
    pub(super) fn read(tree: &Tree) -> Self {
        let limited = (str_at(tree, "spec.type") == "Limited").then(|| {
            let number = |path: &str| int_at(tree, path).and_then(|number| u32::try_from(number).ok());

            let count = |field: &str, unset: usize| {
                let path = format!("spec.limited.limitResponse.queuing.{field}");

                number(&path)
                    .and_then(|count| usize::try_from(count).ok())
                    .unwrap_or(unset)
                    .max(1)
            };

            let queues = str_at(tree, "spec.limited.limitResponse.type") == "Queue";

            LimitedConfiguration {
                shares: number("spec.limited.nominalConcurrencyShares").unwrap_or(30),
                lendable_percent: number("spec.limited.lendablePercent").unwrap_or(0),
                borrowing_percent: number("spec.limited.borrowingLimitPercent"),
                queuing: queues.then(|| QueuingConfiguration {
                    queues: count("queues", 64),
                    hand: count("handSize", 8),
                    length_max: count("queueLengthLimit", 50),
                }),
            }
        });

        Self {
            name: str_at(tree, "metadata.name").into(),
            uid: str_at(tree, "metadata.uid").into(),
            limited,
        }
    }
}

/// How requests of a FlowSchema are divided into flows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Distinguisher {
    None,
    User,
    Namespace,
}

/// A FlowSchema.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FlowSchema {
    pub(super) name: String,
    pub(super) uid: String,
    pub(super) level: String,
    pub(super) precedence: i64,
    distinguisher: Distinguisher,
    rules: Vec<FlowRule>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct FlowRule {
    subjects: Vec<FlowSubject>,
    resources: Vec<ResourceRule>,
    paths: Vec<PathRule>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum FlowSubject {
    User(String),
    Group(String),
    Account { namespace: String, name: String },
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct ResourceRule {
    verbs: Vec<String>,
    groups: Vec<String>,
    resources: Vec<String>,
    cluster: bool,
    namespaces: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct PathRule {
    verbs: Vec<String>,
    paths: Vec<String>,
}

impl FlowSchema {
    pub(super) fn read(tree: &Tree) -> Self {
        Self {
            name: str_at(tree, "metadata.name").into(),
            uid: str_at(tree, "metadata.uid").into(),
            level: str_at(tree, "spec.priorityLevelConfiguration.name").into(),
            precedence: int_at(tree, "spec.matchingPrecedence").unwrap_or(1000),
            distinguisher: match str_at(tree, "spec.distinguisherMethod.type") {
                "ByUser" => Distinguisher::User,
                "ByNamespace" => Distinguisher::Namespace,
                _ => Distinguisher::None,
            },
            rules: list_at(tree, "spec.rules").iter().map(FlowRule::read).collect(),
        }
    }

    /// Whether the FlowSchema applies to a request.
    pub(super) fn matches(&self, user: &UserInfo, info: &RequestInfo) -> bool {
        self.rules.iter().any(|rule| rule.matches(user, info))
    }

    /// The flow distinguisher of a request.
    pub(super) fn distinguisher<'a>(&self, user: &'a UserInfo, info: &'a RequestInfo) -> &'a str {
        match self.distinguisher {
            Distinguisher::None => "",
            Distinguisher::User => &user.name,
            Distinguisher::Namespace => &info.namespace,
        }
    }

    /// A hash that identifies the flow of a request.
    pub(super) fn flow(&self, user: &UserInfo, info: &RequestInfo) -> u64 {
        foldhash::quality::FixedState::default().hash_one((&self.name, self.distinguisher(user, info)))
    }
}

impl FlowRule {
    fn read(tree: &Tree) -> Self {
        Self {
            subjects: list_at(tree, "subjects")
                .iter()
                .filter_map(FlowSubject::read)
                .collect(),
            resources: list_at(tree, "resourceRules")
                .iter()
                .map(ResourceRule::read)
                .collect(),
            paths: list_at(tree, "nonResourceRules")
                .iter()
                .map(PathRule::read)
                .collect(),
        }
    }

    fn matches(&self, user: &UserInfo, info: &RequestInfo) -> bool {
        let matches_target = || {
            if info.is_resource {
                self.resources.iter().any(|rule| rule.matches(info))
            } else {
                self.paths.iter().any(|rule| rule.matches(info))
            }
        };

        self.subjects.iter().any(|subject| subject.matches(user)) && matches_target()
    }
}

impl FlowSubject {
    fn read(tree: &Tree) -> Option<Self> {
        Some(match str_at(tree, "kind") {
            "User" => Self::User(str_at(tree, "user.name").into()),
            "Group" => Self::Group(str_at(tree, "group.name").into()),
            "ServiceAccount" => Self::Account {
                namespace: str_at(tree, "serviceAccount.namespace").into(),
                name: str_at(tree, "serviceAccount.name").into(),
            },
            _ => return None,
        })
    }

    fn matches(&self, user: &UserInfo) -> bool {
        match self {
            Self::User(name) => name == "*" || *name == user.name,
            Self::Group(name) => name == "*" || user.in_group(name),
            Self::Account { namespace, name } => {
                // The names are validated last, because that takes longest.
                let rest = user.name.strip_prefix("system:serviceaccount:");
                let account = rest.and_then(|rest| rest.strip_prefix(namespace.as_str())?.strip_prefix(':'));

                account.is_some_and(|account| name == "*" || name == account)
                    && user.as_service_account().is_some_and(|(own, _)| own == namespace)
            }
        }
    }
}

impl ResourceRule {
    fn read(tree: &Tree) -> Self {
        Self {
            verbs: texts(tree, "verbs"),
            groups: texts(tree, "apiGroups"),
            resources: texts(tree, "resources"),
            cluster: tree["clusterScope"].as_bool().unwrap_or_default(),
            namespaces: texts(tree, "namespaces"),
        }
    }

    fn matches(&self, info: &RequestInfo) -> bool {
        let resource = || match info.subresource.as_str() {
            "" => holds(&self.resources, &info.resource),
            subresource => self.resources.iter().any(|one| {
                one == "*"
                    || one
                        .split_once('/')
                        .is_some_and(|whole| whole == (&*info.resource, subresource))
            }),
        };

        let placed = || {
            if info.namespace.is_empty() {
                self.cluster
            } else {
                holds(&self.namespaces, &info.namespace)
            }
        };

        holds(&self.verbs, &info.verb) && holds(&self.groups, &info.group) && resource() && placed()
    }
}

impl PathRule {
    fn read(tree: &Tree) -> Self {
        Self {
            verbs: texts(tree, "verbs"),
            paths: texts(tree, "nonResourceURLs"),
        }
    }

    fn matches(&self, info: &RequestInfo) -> bool {
        let fits = |pattern: &String| match pattern.strip_suffix('*') {
            Some(start) => info.path.starts_with(start),
            None => *pattern == info.path,
        };

        holds(&self.verbs, &info.verb) && self.paths.iter().any(fits)
    }
}

fn texts(tree: &Tree, field: &str) -> Vec<String> {
    list_at(tree, field)
        .iter()
        .filter_map(Tree::as_str)
        .map(str::to_owned)
        .collect()
}

fn holds(list: &[String], text: &str) -> bool {
    list.iter().any(|one| one == "*" || one == text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resources::request::query::QueryParams;
    use kinds::flowcontrol::bootstrap::shipped;

    /// Checks which built-in FlowSchema and level apply to a request.
    fn check(user: &UserInfo, method: &str, path: &str, want: &str) {
        let objects = || shipped().iter().map(|shipped| &shipped.object);
        let of = |kind: &'static str| objects().filter(move |object| str_at(object, "kind") == kind);
        let mut schemas: Vec<FlowSchema> = of("FlowSchema").map(FlowSchema::read).collect();
        schemas.sort_by_key(|schema| schema.precedence);

        let levels: Vec<PriorityLevelConfiguration> = of("PriorityLevelConfiguration")
            .map(PriorityLevelConfiguration::read)
            .collect();

        let info = crate::resources::request::info::parse(method, path, &QueryParams::default());

        let schema = schemas
            .iter()
            .find(|schema| schema.matches(user, &info))
            .expect("catch-all matches");

        let level = levels
            .iter()
            .find(|level| level.name == schema.level)
            .expect("it exists");

        let word = if level.limited.is_some() { "" } else { " exempt" };

        assert_eq!(
            format!("{} {}{word}", schema.name, level.name),
            want,
            "{method} {path}"
        );
    }

    #[test]
    fn the_first_matching_schema_applies() {
        let lease = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/a";
        let pods = "/api/v1/namespaces/default/pods";
        let admin = UserInfo::authenticated("admin", &["system:masters"]);
        check(&admin, "GET", pods, "exempt exempt exempt");
        let anonymous = UserInfo::anonymous();
        check(&anonymous, "GET", "/readyz", "probes exempt exempt");
        check(&anonymous, "GET", "/version", "global-default global-default");
        let manager = UserInfo::authenticated("system:kube-controller-manager", &[]);
        check(&manager, "PUT", lease, "system-leader-election leader-election");
        check(&manager, "GET", pods, "kube-controller-manager workload-high");
        check(&UserInfo::node("n1"), "PUT", lease, "system-node-high node-high");
        check(&UserInfo::node("n1"), "GET", pods, "system-nodes system");
        let account = UserInfo::service_account("kube-system", "x", "");

        check(
            &account,
            "GET",
            pods,
            "kube-system-service-accounts workload-high",
        );

        let account = UserInfo::service_account("default", "x", "");
        check(&account, "GET", pods, "service-accounts workload-low");

        check(
            &UserInfo::authenticated("jane", &[]),
            "GET",
            pods,
            "global-default global-default",
        );
    }

    #[test]
    fn the_distinguisher_separates_flows() {
        let schema = |method: &str| {
            FlowSchema::read(&json_tree::json!({
                "metadata": {"name": "s"}, "spec": {"distinguisherMethod": {"type": method}},
            }))
        };

        let info = |path: &str| crate::resources::request::info::parse("GET", path, &QueryParams::default());
        let one = info("/api/v1/namespaces/a/pods");
        let two = info("/api/v1/namespaces/b/pods");
        let jane = UserInfo::new("jane", &[]);
        let joe = UserInfo::new("joe", &[]);
        let by_user = schema("ByUser");
        let by_namespace = schema("ByNamespace");
        assert_eq!(by_user.flow(&jane, &one), by_user.flow(&jane, &two));
        assert_ne!(by_user.flow(&jane, &one), by_user.flow(&joe, &one));
        assert_eq!(by_namespace.flow(&jane, &one), by_namespace.flow(&joe, &one));
        assert_ne!(by_namespace.flow(&jane, &one), by_namespace.flow(&jane, &two));
    }
}
