//! Reads upstream's KubeSchedulerConfiguration. A field that would have no effect is refused, except for those that
//! concern a scheduler in a process of its own.
//!
//! Upstream: `pkg/scheduler/apis/config/v1`, `pkg/scheduler/apis/config/validation`.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use jiff::SignedDuration;
use json_tree::Value;
use kinds::FeatureGates;
use kinds::gates::GatedBehavior;
use serde::de::DeserializeOwned;

use super::extender::{ExtenderConnector, SchedulerExtender};
use super::plugin::{SchedulerPlugin, SchedulerPlugins};
use super::profile::{LEAST_USED, SchedulerProfile};
use super::queue::SchedulingBackoff;

/// Settings of upstream's process. Here, the scheduler runs in the leading server.
const OF_PROCESS: &str = "leaderElection clientConnection parallelism enableProfiling enableContentionProfiling delayCacheUntilActive";

/// The extension points at which plugins can be switched. The plugins prepare their filters and scores by themselves.
const POINTS: [&str; 6] = [
    "multiPoint",
    "filter",
    "postFilter",
    "score",
    "preFilter",
    "preScore",
];

const EXTENDERS: &str =
    "extenders{urlPrefix filterVerb prioritizeVerb preemptVerb bindVerb weight enableHTTPS httpTimeout
    nodeCacheCapable ignorable managedResources{name ignoredByScheduler}
    tlsConfig{insecure serverName certFile keyFile caFile certData keyData caData}}";

const WEIGHTS: RangeInclusive<i64> = 0..=1_000_000;

/// The settings of the scheduler.
#[derive(Debug, Clone)]
pub struct SchedulerConfig {
    pub(super) profiles: Vec<Arc<SchedulerProfile>>,
    pub(super) extenders: Vec<SchedulerExtender>,
    pub(super) backoff: SchedulingBackoff,
    /// Whether the caller holds the Lease after an election. Otherwise the scheduler renews it.
    pub is_elected: bool,
    /// How often it does that.
    pub lease_pace: controller_runtime::LeasePace,
    /// The pods that other parts of this process have decoded.
    pub pods: crate::DecodedPods,
    /// Gives other parts of this process the reasons for which a pod waits.
    pub explainer: super::SchedulingExplainer,
}

impl Default for SchedulerConfig {
    fn default() -> Self {
        SchedulerConfig {
            profiles: vec![Arc::default()],
            extenders: Vec::new(),
            backoff: SchedulingBackoff::default(),
            is_elected: false,
            lease_pace: controller_runtime::LeasePace::default(),
            pods: crate::DecodedPods::default(),
            explainer: super::SchedulingExplainer::default(),
        }
    }
}

impl SchedulerConfig {
    /// Reads a KubeSchedulerConfiguration. The error names the field that is invalid or not supported.
    pub fn read(tree: &Value, connect: &ExtenderConnector) -> Result<SchedulerConfig, String> {
        if tree["apiVersion"] != "kubescheduler.config.k8s.io/v1"
            || tree["kind"] != "KubeSchedulerConfiguration"
        {
            let head = "apiVersion: kubescheduler.config.k8s.io/v1 and kind: KubeSchedulerConfiguration";
            return Err(format!("it must begin with {head}"));
        }

        let file = ConfigField {
            path: String::new(),
            tree,
        };

        check_keys(&file)?;
        let first = file.get("podInitialBackoffSeconds").number(1..=86_400, 1)?;

        let max = file
            .get("podMaxBackoffSeconds")
            .number(first..=86_400, first.max(10))?;

        let backoff = SchedulingBackoff {
            first: SignedDuration::from_secs(first),
            max: SignedDuration::from_secs(max),
        };

        let sample_percent = file.get("percentageOfNodesToScore").count(100, 0)?;

        let mut base = SchedulerProfile {
            sample_percent,
            ..SchedulerProfile::default()
        };

        let mut config = SchedulerConfig {
            profiles: Vec::new(),
            backoff,
            ..SchedulerConfig::default()
        };

        for field in file.get("extenders").items()? {
            config
                .extenders
                .push(extender(&field, connect, &mut base.ignored)?);
        }

        if config
            .extenders
            .iter()
            .filter(|extender| !extender.bind.is_empty())
            .count()
            > 1
        {
            return Err("extenders: only one can have a bindVerb".to_owned());
        }

        for field in file.get("profiles").items()? {
            let profile = profile(&field, base.clone())?;

            if config.profiles.iter().any(|other| other.name == profile.name) {
                return Err(field.get("schedulerName").wrong("another profile has this name"));
            }

            config.profiles.push(Arc::new(profile));
        }

        if config.profiles.is_empty() {
            config.profiles.push(Arc::new(base));
        }

        Ok(config)
    }

    /// These settings with the defaults that the feature gates bring.
    pub fn with_gates(mut self, gates: FeatureGates) -> SchedulerConfig {
        let is_due = |profile: &&mut Arc<SchedulerProfile>| {
            gates.enables(GatedBehavior::ScoreStorage) && profile.storage_shape.is_empty()
        };

        for profile in self.profiles.iter_mut().filter(is_due) {
            Arc::make_mut(profile).storage_shape = LEAST_USED.to_vec();
        }

        self
    }
}

/// Fails with all keys that are unknown or not supported.
fn check_keys(file: &ConfigField<'_>) -> Result<(), String> {
    let points = POINTS
        .map(|point| format!("{point}{{enabled{{name weight}} disabled{{name weight}}}}"))
        .join(" ");

    let shape = format!(
        "apiVersion kind percentageOfNodesToScore podInitialBackoffSeconds podMaxBackoffSeconds {OF_PROCESS}
        profiles{{schedulerName percentageOfNodesToScore plugins{{{points}}} pluginConfig{{name args}}}} {EXTENDERS}"
    );

    let mut unknown = values::keys::unknown(file.tree, &shape, "");

    for profile in file.get("profiles").items()? {
        for entry in profile.get("pluginConfig").items()? {
            let args = entry.get("args");

            let known = entry
                .get("name")
                .required::<SchedulerPlugin>()
                .ok()
                .and_then(shape_of_arguments);

            if let Some(known) = known {
                unknown.extend(values::keys::unknown(
                    args.tree,
                    &format!("apiVersion kind {known}"),
                    &args.path[1..],
                ));
            }
        }
    }

    if unknown.is_empty() {
        Ok(())
    } else {
        Err(unknown.join("; "))
    }
}

fn shape_of_arguments(plugin: SchedulerPlugin) -> Option<&'static str> {
    Some(match plugin {
        SchedulerPlugin::NodeResourcesFit => {
            "ignoredResources ignoredResourceGroups
            scoringStrategy{type resources{name weight} requestedToCapacityRatio{shape{utilization score}}}"
        }
        SchedulerPlugin::NodeResourcesBalancedAllocation => "resources{name weight}",
        SchedulerPlugin::NodeAffinity => {
            "addedAffinity{requiredDuringSchedulingIgnoredDuringExecution preferredDuringSchedulingIgnoredDuringExecution}"
        }
        SchedulerPlugin::InterPodAffinity => "hardPodAffinityWeight ignorePreferredTermsOfExistingPods",
        SchedulerPlugin::PodTopologySpread => {
            "defaultingType defaultConstraints{maxSkew topologyKey whenUnsatisfiable minDomains nodeAffinityPolicy nodeTaintsPolicy}"
        }
        SchedulerPlugin::DefaultPreemption => "minCandidateNodesPercentage minCandidateNodesAbsolute",
        SchedulerPlugin::VolumeBinding => "bindTimeoutSeconds shape{utilization score}",
        SchedulerPlugin::DynamicResources => "bindingTimeout",
        _ => return None,
    })
}

fn profile(field: &ConfigField<'_>, mut profile: SchedulerProfile) -> Result<SchedulerProfile, String> {
    field.expect_object()?;
    profile.name = field.get("schedulerName").or(profile.name)?;

    profile.sample_percent = field
        .get("percentageOfNodesToScore")
        .count(100, profile.sample_percent)?;

    let points = field.get("plugins");
    points.expect_object()?;

    for point in POINTS {
        let set = points.get(point);
        set.expect_object()?;

        for (list, is_on) in [("disabled", false), ("enabled", true)] {
            for entry in set.get(list).items()? {
                switch(&mut profile, point, &entry, is_on)?;
            }
        }
    }

    for entry in field.get("pluginConfig").items()? {
        entry.expect_object()?;
        arguments(&mut profile, entry.get("name").required()?, &entry.get("args"))?;
    }

    Ok(profile)
}

/// Enables or disables a plugin at an extension point. `*` disables all.
fn switch(
    profile: &mut SchedulerProfile,
    point: &str,
    entry: &ConfigField<'_>,
    is_on: bool,
) -> Result<(), String> {
    entry.expect_object()?;
    let name = entry.get("name");

    let plugin: Option<SchedulerPlugin> = if name.tree == "*" && !is_on {
        None
    } else {
        Some(name.required()?)
    };

    if !is_on
        && matches!(
            plugin,
            Some(
                SchedulerPlugin::SchedulingGates
                    | SchedulerPlugin::PrioritySort
                    | SchedulerPlugin::DefaultBinder
            )
        )
    {
        return Err(name.wrong("this plugin cannot be disabled"));
    }

    let is_at = |wanted: &str| point == wanted || point == "multiPoint";

    if is_at("filter") {
        match plugin {
            Some(plugin) => profile.filters.set(plugin, is_on),
            None => profile.filters = SchedulerPlugins::NONE,
        }
    }

    if is_at("postFilter") && plugin.is_none_or(|plugin| plugin == SchedulerPlugin::DefaultPreemption) {
        profile.preempts = is_on;
    }

    if is_at("score") {
        let weight = entry.get("weight").number(WEIGHTS, 1)?.max(1);

        profile
            .weights
            .retain(|other, _| plugin.is_some_and(|plugin| plugin != *other));

        profile
            .weights
            .extend(plugin.filter(|_| is_on).map(|plugin| (plugin, weight)));
    }

    Ok(())
}

fn arguments(
    profile: &mut SchedulerProfile,
    plugin: SchedulerPlugin,
    args: &ConfigField<'_>,
) -> Result<(), String> {
    match plugin {
        SchedulerPlugin::NodeResourcesFit => {
            for name in ["ignoredResources", "ignoredResourceGroups"] {
                profile.ignored.extend(args.get(name).or(Vec::<String>::new())?);
            }

            strategy(profile, &args.get("scoringStrategy"))?;
        }
        SchedulerPlugin::NodeResourcesBalancedAllocation => {
            resources(&args.get("resources"), &mut profile.balanced)?;
        }
        SchedulerPlugin::NodeAffinity => {
            let added = args.get("addedAffinity");
            added.expect_object()?;
            profile.added_affinity = added.or(Default::default())?;
        }
        SchedulerPlugin::InterPodAffinity => {
            profile.hard_affinity_weight = args.get("hardPodAffinityWeight").number(0..=100, 1)?;

            profile.ignores_preferences_of_others =
                args.get("ignorePreferredTermsOfExistingPods").or(false)?;
        }
        SchedulerPlugin::PodTopologySpread => {
            default_spread(profile, args)?;
        }
        SchedulerPlugin::DefaultPreemption => {
            profile.candidates_percent = args.get("minCandidateNodesPercentage").count(100, 10)?;
            profile.candidates_min = args.get("minCandidateNodesAbsolute").count(1_000_000, 100)?;
        }
        SchedulerPlugin::VolumeBinding => {
            let seconds = args.get("bindTimeoutSeconds").number(0..=86_400, 600)?;
            profile.volumes_max = Duration::from_secs(seconds.unsigned_abs());
            profile.storage_shape = points(&args.get("shape"))?;
        }
        SchedulerPlugin::DynamicResources => {
            profile.devices_max = args.get("bindingTimeout").duration(profile.devices_max)?;
        }
        _ => return Err(args.wrong("this plugin has no arguments")),
    }

    args.expect_object()
}

fn default_spread(profile: &mut SchedulerProfile, args: &ConfigField<'_>) -> Result<(), String> {
    let kind = args.get("defaultingType");
    let constraints = args.get("defaultConstraints").items()?;

    match kind.or("System".to_owned())?.as_str() {
        "System" if constraints.is_empty() => return Ok(()),
        "List" => {
            profile.default_spread = Vec::new();
            profile.is_system_spread = false;
        }
        _ => return Err(kind.wrong("must be List, or System without defaultConstraints")),
    }

    for constraint in constraints {
        constraint.expect_object()?;
        constraint.get("maxSkew").number(1..=1_000_000, 0)?;
        constraint.get("topologyKey").required::<String>()?;
        let action = constraint.get("whenUnsatisfiable");

        if action.tree != "DoNotSchedule" && action.tree != "ScheduleAnyway" {
            return Err(action.wrong("must be DoNotSchedule or ScheduleAnyway"));
        }

        profile.default_spread.push(constraint.required()?);
    }

    Ok(())
}

fn strategy(profile: &mut SchedulerProfile, field: &ConfigField<'_>) -> Result<(), String> {
    field.expect_object()?;
    resources(&field.get("resources"), &mut profile.scored)?;

    match field.get("type").or("LeastAllocated".to_owned())?.as_str() {
        "LeastAllocated" => {}
        "MostAllocated" => profile.shape = vec![(0, 0), (100, 100)],
        "RequestedToCapacityRatio" => {
            let shape = field.get("requestedToCapacityRatio").get("shape");
            profile.shape = points(&shape)?;
            profile.is_ratio = true;

            if profile.shape.is_empty() {
                return Err(shape.wrong("at least one point is required"));
            }
        }
        _ => {
            return Err(field
                .get("type")
                .wrong("must be LeastAllocated, MostAllocated or RequestedToCapacityRatio"));
        }
    }

    Ok(())
}

fn points(shape: &ConfigField<'_>) -> Result<Vec<(i64, i64)>, String> {
    let mut points: Vec<(i64, i64)> = Vec::new();

    for point in shape.items()? {
        point.expect_object()?;
        let least = points.last().map_or(0, |(before, _)| before + 1);
        let used = point.get("utilization").number(least..=100, 0)?;
        points.push((used, 10 * point.get("score").number(0..=10, 0)?));
    }

    Ok(points)
}

fn resources(field: &ConfigField<'_>, into: &mut Vec<(String, i64)>) -> Result<(), String> {
    for (at, resource) in field.items()?.iter().enumerate() {
        resource.expect_object()?;
        into.truncate(at);

        into.push((
            resource.get("name").required()?,
            resource.get("weight").number(1..=100, 1)?,
        ));
    }

    Ok(())
}

fn extender(
    field: &ConfigField<'_>,
    connect: &ExtenderConnector,
    ignored: &mut Vec<String>,
) -> Result<SchedulerExtender, String> {
    field.expect_object()?;
    field.get("tlsConfig").expect_object()?;
    let mut resources = Vec::new();

    for resource in field.get("managedResources").items()? {
        resource.expect_object()?;
        let name: String = resource.get("name").required()?;

        ignored.extend(
            resource
                .get("ignoredByScheduler")
                .or(false)?
                .then(|| name.clone()),
        );

        resources.push(name);
    }

    let verb = |name: &str| field.get(name).or(String::new());

    Ok(SchedulerExtender {
        url: without_login(field.get("urlPrefix").required()?),
        transport: connect(field.tree).map_err(|why| field.wrong(&why))?,
        filter: verb("filterVerb")?,
        prioritize: verb("prioritizeVerb")?,
        preempt: verb("preemptVerb")?,
        bind: verb("bindVerb")?,
        weight: field.get("weight").number(WEIGHTS, 1)?,
        timeout: field.get("httpTimeout").duration(Duration::from_secs(5))?,
        knows_nodes: field.get("nodeCacheCapable").or(false)?,
        is_ignorable: field.get("ignorable").or(false)?,
        resources,
    })
}

/// The URL of an extender appears in the events and conditions of pods.
fn without_login(mut url: String) -> String {
    let start = url.find("://").map_or(0, |at| at + "://".len());

    if let Some(length) = url[start..]
        .split('/')
        .next()
        .and_then(|authority| authority.rfind('@'))
    {
        url.replace_range(start..=start + length, "");
    }

    url
}

/// A part of the file with its path. It is null if the file does not have it.
struct ConfigField<'a> {
    path: String,
    tree: &'a Value,
}

impl<'a> ConfigField<'a> {
    fn get(&self, name: &str) -> ConfigField<'a> {
        ConfigField {
            path: format!("{}.{name}", self.path),
            tree: &self.tree[name],
        }
    }

    fn wrong(&self, why: &str) -> String {
        format!("{}: {why}", self.path.trim_start_matches('.'))
    }

    /// Refuses a value that is neither missing nor an object.
    fn expect_object(&self) -> Result<(), String> {
        if self.tree.is_null() || self.tree.is_object() {
            Ok(())
        } else {
            Err(self.wrong("must be an object"))
        }
    }

    fn items(&self) -> Result<Vec<ConfigField<'a>>, String> {
        if self.tree.is_null() {
            return Ok(Vec::new());
        }

        let items = self.tree.as_array().ok_or_else(|| self.wrong("must be a list"))?;

        Ok(items
            .iter()
            .enumerate()
            .map(|(at, tree)| ConfigField {
                path: format!("{}[{at}]", self.path),
                tree,
            })
            .collect())
    }

    fn required<T: DeserializeOwned>(&self) -> Result<T, String> {
        if self.tree.is_null() {
            return Err(self.wrong("a value is required"));
        }

        json_tree::from_value(self.tree.clone()).map_err(|error| self.wrong(&error.to_string()))
    }

    fn or<T: DeserializeOwned>(&self, default: T) -> Result<T, String> {
        if self.tree.is_null() {
            Ok(default)
        } else {
            self.required()
        }
    }

    fn number(&self, valid: RangeInclusive<i64>, default: i64) -> Result<i64, String> {
        let number = self.or(default).ok().filter(|number| valid.contains(number));

        number.ok_or_else(|| {
            self.wrong(&format!(
                "must be a number from {} to {}",
                valid.start(),
                valid.end()
            ))
        })
    }

    fn count(&self, max: i64, default: usize) -> Result<usize, String> {
        self.number(0..=max, 0).and_then(|_| self.or(default))
    }

    fn duration(&self, default: Duration) -> Result<Duration, String> {
        let parsed = values::duration::parse(&self.or("0s".to_owned())?).ok();
        let time = parsed.and_then(|time| Duration::try_from(time).ok());
        let time = time.ok_or_else(|| self.wrong("must be a duration such as 30s"))?;
        Ok(if time.is_zero() { default } else { time })
    }
}
