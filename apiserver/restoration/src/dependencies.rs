//! Finds what an object refers to and the cluster lacks: classes, nodes, Services, and the objects that pods use.

use std::collections::BTreeSet;

use api_objects::directories::{HOSTNAME, annotation};
use api_objects::tree::{at, bool_at, list_at, remove, str_at};
use json_tree::Value;
use mvcc::{Key, View};

use crate::permissions::listed;
use crate::state::{
    ACCOUNTS, CLAIMS, CONFIG_MAPS, CRON_JOBS, DAEMON_SETS, DEFINITIONS, DEPLOYMENTS, JOBS, NODES, PODS,
    REPLICA_SETS, SECRETS, SERVICES, STATEFUL_SETS, VOLUMES, controller, is_ending, retain, shown,
};
use crate::{
    ObjectDecision, ObjectDraft, RestorationObstacle, RestorationPlanner, RestorationRequest, RestoreMode,
    runs,
};

const STORAGE_CLASSES: &str = "storageclasses.storage.k8s.io";
const INGRESS_CLASSES: &str = "ingressclasses.networking.k8s.io";
const PRIORITY_CLASSES: &str = "priorityclasses.scheduling.k8s.io";

/// The classes without which admission refuses a pod, by the fields that name them.
const OF_PODS: [(&str, &str); 2] = [
    ("priorityClassName", PRIORITY_CLASSES),
    ("runtimeClassName", "runtimeclasses.node.k8s.io"),
];

/// The annotations that make a class the default one, by resource.
const DEFAULTS: [(&str, &str); 2] = [
    (STORAGE_CLASSES, "storageclass.kubernetes.io/is-default-class"),
    (INGRESS_CLASSES, "ingressclass.kubernetes.io/is-default-class"),
];

/// The number of missing objects that are announced for one object. The last warning counts the rest.
const MISSING_MAX: usize = 10;

/// The warning for a claim that needs a new volume, if its class does not exist.
pub fn missing_class(now: &View, claim: &Value) -> Option<String> {
    let class = Key::new(STORAGE_CLASSES, "", str_at(claim, "spec.storageClassName"));

    (!class.name.is_empty() && now.entry(&class).is_none()).then(|| {
        format!(
            "needs {}, which does not exist; create it, or the claim gets no new volume",
            shown(&class)
        )
    })
}

/// The specification of the pods that an object has or creates.
pub(crate) fn pod_spec<'a>(resource: &str, object: &'a Value) -> Option<&'a Value> {
    match resource {
        PODS => at(object, "spec"),
        CRON_JOBS => at(object, "spec.jobTemplate.spec.template.spec"),
        DEPLOYMENTS | STATEFUL_SETS | DAEMON_SETS | REPLICA_SETS | JOBS | "replicationcontrollers" => {
            at(object, "spec.template.spec")
        }
        _ => None,
    }
}

pub(crate) fn containers(spec: &Value) -> impl Iterator<Item = &Value> {
    list_at(spec, "initContainers")
        .iter()
        .chain(list_at(spec, "containers"))
}

impl RestorationPlanner<'_> {
    /// One pod without its class must not keep the others from coming back.
    pub(crate) fn check_classes(&self, key: &Key, object: &Value) -> Result<(), RestorationObstacle> {
        let classes = OF_PODS.map(|(field, resource)| Key::new(resource, "", str_at(&object["spec"], field)));
        let is_missing = |class: &&Key| !class.name.is_empty() && self.uid_after(class).is_none();

        match classes.iter().filter(|_| &*key.resource == PODS).find(is_missing) {
            None => Ok(()),
            Some(class) => Err(RestorationObstacle::new(
                format!("it needs {}, which does not exist", shown(class)),
                self.then_again(&self.retrieval(class), key),
            )),
        }
    }

    /// A second default class would take the new claims, Ingresses or pods of the whole cluster.
    pub(crate) fn keep_default_class(
        &mut self,
        ObjectDraft {
            key, object, present, ..
        }: &mut ObjectDraft<'_>,
    ) {
        let mark = DEFAULTS
            .iter()
            .find(|(resource, _)| **resource == *key.resource)
            .map(|(_, mark)| *mark);

        let is_default = |class: &Value| match mark {
            Some(mark) => annotation(class, mark) == Some("true"),
            None => &*key.resource == PRIORITY_CLASSES && bool_at(class, "globalDefault") == Some(true),
        };

        if !is_default(object) || present.as_ref().is_some_and(is_default) {
            return;
        }

        let mut others = self.request.now.list(&key.resource, None);

        if others.any(|(_, class)| is_default(&class)) {
            match mark {
                Some(mark) => retain(object, "metadata.annotations", |name| name != mark),
                None => drop(remove(object, "globalDefault")),
            }

            self.warn(key, "is no longer the default class, because another one is now");
        }
    }

    pub(crate) fn announce_dependencies(&mut self, key: &Key) {
        let RestorationRequest { now, mode, .. } = self.request;

        // A pod that stays can lose what it uses, and no controller replaces one without an owner.
        let is_kept_pod =
            self.plan.decisions.get(key) == Some(&ObjectDecision::Keep) && &*key.resource == PODS;

        // A workload does not run without what it needs, also if it is unchanged.
        let is_workload =
            [DEPLOYMENTS, STATEFUL_SETS, DAEMON_SETS, CRON_JOBS, JOBS].contains(&&*key.resource);

        let is_checked = self.is_written(key) || is_kept_pod || is_workload;

        let Some(object) = is_checked.then(|| self.after(key)).flatten() else {
            return;
        };

        if [PODS, REPLICA_SETS, JOBS].contains(&&*key.resource)
            && (controller(&object).is_some() || runs::has_finished(&object))
        {
            return;
        }

        let mut missing = needs(key, &object);

        if !is_kept_pod {
            self.announce_unusable_claims(key, &object, &missing);
        }

        missing.retain(|needed| {
            let is_visible = needed.namespace.is_empty()
                || needed.namespace == key.namespace
                || (self.request.may_list)(&needed.resource, &needed.namespace);

            is_visible && self.uid_after(needed).is_none() && (!is_kept_pod || now.has(needed))
        });

        for needed in missing.iter().take(MISSING_MAX) {
            self.warn(
                key,
                format!(
                    "needs {}, which does not exist; {}",
                    shown(needed),
                    self.retrieval(needed)
                ),
            );
        }

        if let Some(rest) = listed(missing.iter().skip(MISSING_MAX).map(shown)) {
            self.warn(key, format!("also needs {rest}"));
        }

        let spec = pod_spec(&key.resource, &object).filter(|_| !is_kept_pod);

        if let Some(host) = spec.and_then(|spec| self.missing_node(spec)) {
            self.warn(
                key,
                format!("needs {NODES}/{host}, which does not exist; let that node join, or choose another"),
            );
        }

        let volume = Key::new(VOLUMES, "", str_at(&object, "spec.volumeName"));

        // Undelete decides afterwards whether a claim gets its volume back.
        let is_unbound = volume.name.is_empty() || (mode == RestoreMode::Restore && !now.has(&volume));

        if let Some(text) =
            missing_class(now.view, &object).filter(|_| &*key.resource == CLAIMS && is_unbound)
        {
            self.warn(key, text);
        }
    }

    /// A claim that is written has its own warnings.
    fn announce_unusable_claims(&mut self, key: &Key, object: &Value, needed: &BTreeSet<Key>) {
        let now = self.request.now;

        let mut claims: Vec<&Key> = needed
            .iter()
            .filter(|needed| &*needed.resource == CLAIMS)
            .collect();

        if &*key.resource == STATEFUL_SETS {
            for claim in now.objects(CLAIMS, Some(&key.namespace)) {
                claims.extend(crate::is_claim_of(object, &claim.key.name).then_some(&claim.key));
            }
        }

        for name in claims {
            let Some(claim) = (!self.is_written(name)).then(|| self.after(name)).flatten() else {
                continue;
            };

            let has_volume = !str_at(&claim, "spec.volumeName").is_empty();

            let problem = match str_at(&claim, "status.phase") {
                _ if is_ending(&claim) => {
                    "is being deleted; delete the pods that use it, and then bring it back"
                }
                "Lost" => "has lost its volume; delete it, and create it again",
                "Pending" if has_volume => "waits for its volume; see why with kubectl describe",
                _ if !has_volume && missing_class(now.view, &claim).is_some() => {
                    "gets no volume; create its storage class"
                }
                _ => continue,
            };

            self.warn(key, format!("needs {}, which {problem}", shown(name)));
        }
    }

    fn missing_node<'v>(&self, spec: &'v Value) -> Option<&'v str> {
        let now = self.request.now;

        let named = spec["nodeName"]
            .as_str()
            .filter(|name| !now.has(&Key::new(NODES, "", *name)));

        named.or(spec["nodeSelector"][HOSTNAME].as_str().filter(|host| {
            now.objects(NODES, None)
                .all(|node| node.label(HOSTNAME).is_none_or(|label| **label != **host))
        }))
    }
}

/// The objects that an object refers to, and without which it does not work.
fn needs(key: &Key, object: &Value) -> BTreeSet<Key> {
    let mut needs = BTreeSet::new();

    let mut add = |resource: &str, namespace: &str, name: &str| {
        needs.extend((!name.is_empty()).then(|| Key::new(resource, namespace, name)));
    };

    let namespace = &*key.namespace;

    if let Some(spec) = pod_spec(&key.resource, object) {
        OF_PODS
            .iter()
            .for_each(|(field, resource)| add(resource, "", str_at(spec, field)));

        used_by_pod(spec, &mut |resource, name| add(resource, namespace, name));
    }

    let mut add_service = |it: &Value| add(SERVICES, str_at(it, "namespace"), str_at(it, "name"));

    match &*key.resource {
        DEFINITIONS => add_service(&object["spec"]["conversion"]["webhook"]["clientConfig"]["service"]),
        "apiservices.apiregistration.k8s.io" => add_service(&object["spec"]["service"]),
        "validatingwebhookconfigurations.admissionregistration.k8s.io"
        | "mutatingwebhookconfigurations.admissionregistration.k8s.io" => {
            list_at(object, "webhooks")
                .iter()
                .for_each(|hook| add_service(&hook["clientConfig"]["service"]));
        }
        STATEFUL_SETS => {
            for template in list_at(object, "spec.volumeClaimTemplates") {
                add(STORAGE_CLASSES, "", str_at(template, "spec.storageClassName"));
            }
        }
        "ingresses.networking.k8s.io" => {
            add(INGRESS_CLASSES, "", str_at(object, "spec.ingressClassName"));

            add(
                SERVICES,
                namespace,
                str_at(object, "spec.defaultBackend.service.name"),
            );

            for path in list_at(object, "spec.rules")
                .iter()
                .flat_map(|rule| list_at(rule, "http.paths"))
            {
                add(SERVICES, namespace, str_at(path, "backend.service.name"));
            }
        }
        "rolebindings.rbac.authorization.k8s.io" | "clusterrolebindings.rbac.authorization.k8s.io" => {
            match (str_at(object, "roleRef.kind"), str_at(object, "roleRef.name")) {
                ("Role", name) => add("roles.rbac.authorization.k8s.io", namespace, name),
                (_, name) => add("clusterroles.rbac.authorization.k8s.io", "", name),
            }
        }
        _ => {}
    }

    needs
}

/// Visits the objects in its namespace that a pod requires, except those that controllers create in each namespace.
fn used_by_pod(spec: &Value, visit: &mut dyn FnMut(&str, &str)) {
    let mut require = |resource: &str, source: &Value, field: &str| {
        let name = str_at(source, field);

        let is_automatic =
            [(ACCOUNTS, "default"), (CONFIG_MAPS, "kube-root-ca.crt")].contains(&(resource, name));

        if source["optional"] != true && !is_automatic {
            visit(resource, name);
        }
    };

    require(ACCOUNTS, spec, "serviceAccountName");

    list_at(spec, "imagePullSecrets")
        .iter()
        .for_each(|secret| require(SECRETS, secret, "name"));

    for volume in list_at(spec, "volumes") {
        require(CLAIMS, &volume["persistentVolumeClaim"], "claimName");
        require(SECRETS, &volume["secret"], "secretName");

        for source in list_at(volume, "projected.sources").iter().chain([volume]) {
            require(CONFIG_MAPS, &source["configMap"], "name");
            require(SECRETS, &source["secret"], "name");
        }
    }

    for container in containers(spec) {
        for source in list_at(container, "envFrom") {
            require(CONFIG_MAPS, &source["configMapRef"], "name");
            require(SECRETS, &source["secretRef"], "name");
        }

        for variable in list_at(container, "env") {
            require(CONFIG_MAPS, &variable["valueFrom"]["configMapKeyRef"], "name");
            require(SECRETS, &variable["valueFrom"]["secretKeyRef"], "name");
        }
    }
}
