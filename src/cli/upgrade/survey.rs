//! `kontiki upgrade plan`: collects the facts with requests that the previous release answers too, and prints the plan.

use std::collections::BTreeSet;

use api_objects::releases;
use api_objects::volume_operations::{LABEL, OperationSummary};
use apiserver::VersionSupport;
use command::failure::{Failure, FailureCode};
use ingress::IngressPredecessor;
use json_tree::{Value, json};
use kontiki_backup::request::BackupReport;
use kontiki_cluster::skew::can_follow;
use kontiki_host::finding::HostFinding;
use kontiki_host::upgrade::changes::EarlierCluster;
use kontiki_host::upgrade::{UpgradeFacts, of_operations};
use netproxy::views::{items, text};
use raft_store::FEATURE_LEVEL_MIN;

use crate::cli::api::UserClient;
use crate::cli::member::{ConnectionFlags, OutputFormat};
use crate::cli::table::safe;

const METADATA: &str = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1";
/// The programs that are replaced together with the servers.
const OWN_MANAGERS: [&str; 2] = ["kube-apiserver", "kube-controller-manager"];

pub(super) async fn run(
    connection: &ConnectionFlags,
    api: &UserClient,
    output: OutputFormat,
) -> Result<(), Failure> {
    check_release(api).await?;
    let members = connection.members()?;

    let mut facts = UpgradeFacts {
        servers: members.with_quorum(FailureCode::Unavailable).await?,
        ..UpgradeFacts::default()
    };

    let levels = members.feature_levels().await?;
    facts.level = levels.used;

    for server in levels.servers {
        if server.supported.is_some_and(|level| level < FEATURE_LEVEL_MIN) {
            facts
                .outdated
                .push(format!("server {}", safe(&server.name.unwrap_or(server.address))));
        }
    }

    // Without a report, the plan asks for a backup.
    let backups: BackupReport = members.backup_report().await.unwrap_or_default();
    facts.backup = backups.last;
    facts.is_archived = backups.archives_to.is_some();
    let store = api.get("/kontiki/v1/store", &[]).await.unwrap_or_default();

    let own = connection
        .server_dir()
        .ok()
        .and_then(|dir| raft_store::MountedFileSystem::free_bytes(&dir).ok());

    let free = store["freeBytes"].as_u64().or(own);
    facts.disk = free.map(|free| (free, store["bytes"].as_u64().unwrap_or(0)));
    facts.operations = operations(api).await;
    versions(api, &mut facts).await?;
    old_apis(api, &mut facts).await?;

    // Upgrade from 0.5.0: some defaults change.
    if facts.level < raft_store::Feature::UniformDefaults.level() {
        facts.earlier = Some(earlier_cluster(api).await?);
    }

    let plan = facts.plan(jiff::Timestamp::now());
    let findings = plan.findings.iter().map(ToString::to_string);

    let steps = plan
        .steps
        .iter()
        .zip(1..)
        .map(|(step, number)| format!("{number:3}  {step}"));

    let lines: Vec<String> = [format!("upgrade to kontiki {}\n", plan.to)]
        .into_iter()
        .chain(findings)
        .chain([String::new()])
        .chain(steps)
        .collect();

    output.print(&json!(plan), &lines.join("\n"))?;

    if plan.is_blocked() {
        Err(Failure::new(
            FailureCode::Conflict,
            "the cluster is not ready for the upgrade",
        ))
    } else {
        Ok(())
    }
}

/// Refuses a server of a release before the previous one, which may not answer the other requests of an upgrade.
pub(super) async fn check_release(api: &UserClient) -> Result<(), Failure> {
    let served = api.get("/version", &[]).await?;
    let version = text(&served["gitVersion"]);

    if !releases::is_outdated(version) {
        return Ok(());
    }

    let what = format!(
        "only a cluster of {} can be upgraded while it runs",
        releases::PREVIOUS
    );

    Err(Failure::new(FailureCode::Conflict, what)
        .why(format!("the server runs {}", safe(version)))
        .fix(releases::REMEDY))
}

/// The warning of operations on volumes that a restart can end. A list that fails must not prevent a rollback.
pub(super) async fn operations(api: &UserClient) -> Option<HostFinding> {
    let listed = api
        .get(
            "/api/v1/namespaces/kube-system/configmaps",
            &[("labelSelector", LABEL)],
        )
        .await;

    of_operations(listed.map(|records| {
        let open = items(&records["items"])
            .iter()
            .filter_map(OperationSummary::of)
            .filter(|one| !one.is_finished());

        open.map(|one| (safe(&one.kind), safe(&one.id))).collect()
    }))
}

async fn earlier_cluster(api: &UserClient) -> Result<EarlierCluster, Failure> {
    let (_, settings) = crate::cli::settings::stored(api).await?;

    let mut cluster = EarlierCluster {
        settings: settings["data"].clone(),
        nodes: list(api, "/api/v1/nodes").await?,
        claims: list(api, "/api/v1/persistentvolumeclaims").await?,
        volumes: list(api, "/api/v1/persistentvolumes").await?,
        storage_classes: list(api, "/apis/storage.k8s.io/v1/storageclasses").await?,
        ingresses: list(api, "/apis/networking.k8s.io/v1/ingresses").await?,
        ingress_classes: list(api, "/apis/networking.k8s.io/v1/ingressclasses").await?,
        ingress_changes: Vec::new(),
    };

    if !cluster.ingresses.is_empty() {
        cluster.ingress_changes = ingress_changes(api, &cluster, settings).await?;
    }

    Ok(cluster)
}

async fn ingress_changes(
    api: &UserClient,
    cluster: &EarlierCluster,
    settings: Value,
) -> Result<Vec<(String, String)>, Failure> {
    let mut objects = vec![settings];
    objects.extend(cluster.ingresses.iter().chain(&cluster.ingress_classes).cloned());
    objects.extend(list(api, "/api/v1/services").await?);

    let namespaces: BTreeSet<&str> = cluster
        .ingresses
        .iter()
        .map(|ingress| text(&ingress["metadata"]["namespace"]))
        .collect();

    for namespace in namespaces {
        objects.extend(list(api, &format!("/api/v1/namespaces/{namespace}/secrets")).await?);
    }

    let predecessor = IngressPredecessor::Kontiki {
        applies_annotations: cluster.behaves_as_now("ingress-annotations"),
        shares_hosts: !cluster.behaves_as_now("ingress-shared-hosts"),
    };

    let changes = ingress::review(&objects, predecessor).changes.into_iter();
    Ok(changes
        .map(|(key, sentence)| (key.to_string(), sentence))
        .collect())
}

/// The items of a list, each with its kind.
async fn list(api: &UserClient, path: &str) -> Result<Vec<Value>, Failure> {
    let mut objects = Vec::new();
    let mut resume = String::new();

    loop {
        let page = api.get(path, &[("limit", "500"), ("continue", &resume)]).await?;
        let kind = text(&page["kind"]).trim_end_matches("List");

        for item in items(&page["items"]) {
            let mut object = item.clone();
            object["kind"] = kind.into();
            objects.push(object);
        }

        text(&page["metadata"]["continue"]).clone_into(&mut resume);

        if resume.is_empty() {
            return Ok(objects);
        }
    }
}

async fn versions(api: &UserClient, facts: &mut UpgradeFacts) -> Result<(), Failure> {
    let served = api.get("/version", &[]).await?;

    if !can_follow(text(&served["gitVersion"]), false) {
        facts
            .skews
            .push(format!("the servers run {}", safe(text(&served["gitVersion"]))));
    }

    for node in items(&api.get("/api/v1/nodes", &[]).await?["items"]) {
        let name = text(&node["metadata"]["name"]);
        let version = text(&node["status"]["nodeInfo"]["kubeletVersion"]);

        if releases::is_outdated(version) {
            facts.outdated.push(format!("node {name}"));
        }

        if !can_follow(version, true) {
            facts.skews.push(format!("node {name} runs {}", safe(version)));
        }

        if items(&node["status"]["addresses"])
            .iter()
            .all(|address| facts.servers.find(text(&address["address"])).is_empty())
        {
            facts.agents.push(name.to_owned());
        }
    }

    Ok(())
}

/// The managed fields of an object say in which version each program has written it.
async fn old_apis(api: &UserClient, facts: &mut UpgradeFacts) -> Result<(), Failure> {
    let defined = api
        .get("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", &[])
        .await
        .unwrap_or_default();

    for resource in api.resources().await? {
        let name = resource.qualified();
        let mut resume = Value::Null;

        let definition = items(&defined["items"])
            .iter()
            .find(|one| one["metadata"]["name"] == name);

        loop {
            let query = [("limit", "2000"), ("continue", text(&resume))];

            let page = match api.quietly(&resource.path(""), &query, METADATA).await {
                Ok(page) => page,
                Err(failure) => {
                    break tracing::warn!(
                        resource = name,
                        failure = failure.summary(),
                        "cannot list a resource"
                    );
                }
            };

            for metadata in items(&page["items"]).iter().map(|object| &object["metadata"]) {
                // The servers themselves write the Endpoints of the built-in DNS.
                if metadata["labels"]["service.kubernetes.io/service-proxy-name"] == "kontiki-dns" {
                    continue;
                }

                let entries = items(&metadata["managedFields"])
                    .iter()
                    .filter(|entry| !OWN_MANAGERS.contains(&text(&entry["manager"])));

                for version in entries.map(|entry| text(&entry["apiVersion"])) {
                    let support = definition.map_or_else(
                        || apiserver::support(version, &resource.plural),
                        |found| custom(found, version),
                    );

                    let object = format!("{}/{}", text(&metadata["namespace"]), text(&metadata["name"]));

                    facts.note_api(
                        support,
                        &name,
                        &safe(version),
                        safe(object.trim_start_matches('/')),
                    );
                }
            }

            resume = page["metadata"]["continue"].clone();

            if text(&resume).is_empty() {
                break;
            }
        }
    }

    Ok(())
}

fn custom(definition: &Value, api_version: &str) -> VersionSupport {
    let name = api_version.rsplit('/').next().unwrap_or_default();

    match items(&definition["spec"]["versions"])
        .iter()
        .find(|version| version["name"] == name && version["served"] == true)
    {
        None => VersionSupport::Removed,
        Some(version) if version["deprecated"] == true => VersionSupport::Deprecated,
        Some(_) => VersionSupport::Served,
    }
}
