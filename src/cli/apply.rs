//! `kontiki apply --atomic` and `kontiki undelete`: several objects in one transaction.

use std::path::{Path, PathBuf};
use std::process::Command;

use access::text_file;
use api_objects::tree::{remove, str_at};
use clap::Args;
use command::failure::{Failure, FailureCode, with_causes};
use json_tree::{Value, json};
use kontiki_backup::moment::RestoreTarget;
use kontiki_migrate::export::manifests;
use netproxy::views::items;

use super::api::{JSON, ObjectArgs, PreferredResource, UserClient};
use super::connection::ApiFlags;
use super::member::OutputFormat;
use super::parts;
use super::table::{cell, safe};

pub(super) const TRANSACTIONS: &str = "/kontiki/v1/transactions";

/// The kinds that admission needs before others, in this order.
const FIRST: [&str; 5] = [
    "Namespace",
    "PriorityClass",
    "RuntimeClass",
    "ServiceAccount",
    "LimitRange",
];

/// Depth of folders below one that is given. It ends circles of links.
const DEPTH_MAX: usize = 32;

#[derive(Debug, Args)]
pub(super) struct ApplyArgs {
    /// Commit all objects or none. For anything else, use kubectl apply.
    #[arg(long, required = true)]
    atomic: bool,
    /// File or directory with YAML or JSON, or - for standard input. May be given more than once.
    #[arg(short, long, required_unless_present = "kustomize", value_name = "PATH")]
    filename: Vec<PathBuf>,
    /// Directory with a kustomization.yaml, which kubectl or kustomize builds.
    #[arg(short, long, value_name = "DIR")]
    kustomize: Option<PathBuf>,
    /// Also read subdirectories.
    #[arg(short = 'R', long)]
    recursive: bool,
    /// Namespace of the objects that name none; by default that of the context.
    #[arg(short, long)]
    namespace: Option<String>,
    /// Owner of the applied fields. With the default, kubectl apply --server-side is the same owner.
    #[arg(long, default_value = "kubectl", value_name = "NAME")]
    field_manager: String,
    /// Take over fields that another manager has set to other values.
    #[arg(long)]
    force_conflicts: bool,
    #[command(flatten)]
    commit: CommitFlags,
}

#[derive(Debug, Args)]
pub(super) struct UndeleteArgs {
    /// Resource, such as deployment or deploy; or RESOURCE/NAME.
    #[arg(required_unless_present = "namespace")]
    resource: Option<String>,
    /// Name of the object.
    name: Option<String>,
    /// Namespace of the object. Without an object, the namespace is undeleted with its contents.
    #[arg(short, long)]
    namespace: Option<String>,
    /// A time, "10m ago" or rev:NUMBER; by default just before the last deletion began.
    #[arg(long, value_name = "WHEN")]
    at: Option<RestoreTarget>,
    #[command(flatten)]
    commit: CommitFlags,
}

#[derive(Debug, Args)]
struct CommitFlags {
    /// Only show what would happen.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    api: ApiFlags,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = OutputFormat::Table)]
    output: OutputFormat,
}

impl ApplyArgs {
    pub(super) fn run(self) -> Result<(), Failure> {
        let mut objects = Vec::new();

        for path in &self.filename {
            read(path, if self.recursive { DEPTH_MAX } else { 1 }, &mut objects)?;
        }

        if let Some(dir) = &self.kustomize {
            parse(dir, &kustomized(dir)?, &mut objects)?;
        }

        if objects.is_empty() {
            return Err(Failure::new(FailureCode::Usage, "found no objects")
                .fix("name files, or directories with .yaml, .yml or .json files"));
        }

        sort(&mut objects);

        self.commit.api.run(async |api| {
            let objects = without_origin(api, objects).await?;

            let body =
                json!({"items": objects.into_iter().map(|object| json!({"apply": object})).collect::<Value>()});

            let query = [
                ("namespace", self.namespace.as_deref().unwrap_or(api.namespace())),
                ("fieldManager", &self.field_manager),
                ("fieldValidation", "Strict"),
                ("force", &self.force_conflicts.to_string()),
                self.commit.parameter(),
            ];

            self.commit.print(&api.post(TRANSACTIONS, &query, &body).await?)
        })
    }
}

/// Puts the objects first that admission needs for the others.
pub(super) fn sort(objects: &mut [Value]) {
    objects.sort_by_key(|object| {
        FIRST
            .iter()
            .position(|kind| object["kind"] == *kind)
            .unwrap_or(FIRST.len())
    });
}

/// Prepares the output of `kubectl get`. If this cluster has the object that was read, its uid and resourceVersion stay as
/// preconditions. If it has none of that name, the object is a copy, and loses what binds it to its origin.
async fn without_origin(api: &UserClient, objects: Vec<Value>) -> Result<Vec<Value>, Failure> {
    let was_read = |object: &Value| {
        ["uid", "creationTimestamp"]
            .iter()
            .all(|name| object["metadata"][*name].is_string())
    };

    let resources = if objects.iter().any(was_read) {
        api.resources().await?
    } else {
        Vec::new()
    };

    let mut prepared = Vec::new();
    let mut copies = 0;

    for mut object in objects {
        let stored = if was_read(&object) {
            stored_uid(api, &resources, &object).await?
        } else {
            None
        };

        if stored.as_ref() == Some(&object["metadata"]["uid"]) {
            remove(&mut object, "metadata.managedFields");
        } else if was_read(&object) {
            if let Some(reason) = manifests::omission(&object) {
                eprintln!(
                    "warning: left out {}/{}: {reason}",
                    cell(&object["kind"]),
                    cell(&object["metadata"]["name"])
                );

                continue;
            }

            if stored.is_some() {
                let name = format!("{}/{}", cell(&object["kind"]), cell(&object["metadata"]["name"]));

                return Err(Failure::new(FailureCode::Conflict, format!("the cluster has another {name}"))
                    .why("its uid is not the one in the file, so it was created anew or the file is from another cluster")
                    .fix("read it again, delete it, or remove uid and resourceVersion from the file to overwrite it"));
            }

            manifests::clean(&mut object);
            copies += 1;
        }

        prepared.push(object);
    }

    if copies > 0 {
        eprintln!(
            "warning: this cluster has no objects with the uids of {copies} objects; applying them as copies"
        );
    }

    Ok(prepared)
}

/// The uid of the cluster's object of this name.
async fn stored_uid(
    api: &UserClient,
    resources: &[PreferredResource],
    object: &Value,
) -> Result<Option<Value>, Failure> {
    let group = str_at(object, "apiVersion")
        .split_once('/')
        .map_or("", |(group, _)| group);

    let word = format!("{}.{group}", str_at(object, "kind").to_lowercase());

    let Some(resource) = resources.iter().find(|resource| resource.is_called(&word)) else {
        return Ok(None);
    };

    let path = resource.path(str_at(object, "metadata.namespace"));
    let name = str_at(object, "metadata.name");

    match api.quietly(&format!("{path}/{name}"), &[], JSON).await {
        Err(failure) if failure.is(FailureCode::NotFound) => Ok(None),
        found => Ok(Some(found?["metadata"]["uid"].take())),
    }
}

/// The output of the first program that is installed.
fn kustomized(dir: &Path) -> Result<String, Failure> {
    let failure = || Failure::new(FailureCode::Usage, format!("cannot build {}", dir.display()));

    for (program, verb) in [("kubectl", "kustomize"), ("kustomize", "build")] {
        let output = match Command::new(program).args([verb, "--"]).arg(dir).output() {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
            output => output.map_err(|error| failure().why(format!("cannot run {program}: {error}")))?,
        };

        let complaint = String::from_utf8_lossy(&output.stderr);

        if !output.status.success() {
            return Err(failure()
                .why(complaint.trim())
                .fix(format!("correct it until `{program} {verb}` accepts it")));
        }

        complaint.lines().for_each(|line| eprintln!("{}", safe(line)));
        return String::from_utf8(output.stdout).map_err(|error| failure().why(error));
    }

    Err(failure()
        .why("neither kubectl nor kustomize is in PATH")
        .fix("install one of them, or pass its output with -f"))
}

/// Adds the objects of a file, or of the manifests in a folder.
fn read(path: &Path, depth: usize, objects: &mut Vec<Value>) -> Result<(), Failure> {
    let invalid =
        |why: String| Failure::new(FailureCode::Usage, format!("cannot use {}", path.display())).why(why);

    if path.is_dir() {
        let entries = std::fs::read_dir(path).and_then(Iterator::collect::<Result<Vec<_>, _>>);

        let mut paths: Vec<PathBuf> = entries
            .map_err(|error| invalid(error.to_string()))?
            .iter()
            .map(|entry| entry.path())
            .collect();

        paths.retain(|path| {
            if path.is_dir() {
                depth > 1
            } else {
                text_file::is_input(path, text_file::YAML_OR_JSON)
            }
        });

        paths.sort();
        return paths.iter().try_for_each(|path| read(path, depth - 1, objects));
    }

    let text = text_file::read(if path == "-" {
        Path::new("/dev/stdin")
    } else {
        path
    });

    parse(
        path,
        &text.map_err(|error| invalid(with_causes(&error)))?,
        objects,
    )
}

fn parse(path: &Path, text: &str, objects: &mut Vec<Value>) -> Result<(), Failure> {
    let invalid =
        |why: String| Failure::new(FailureCode::Usage, format!("cannot use {}", path.display())).why(why);

    for object in apiserver::documents(text).map_err(invalid)? {
        if ![
            &object["apiVersion"],
            &object["kind"],
            &object["metadata"]["name"],
        ]
        .iter()
        .all(|field| field.is_string())
        {
            return Err(invalid(
                "an object lacks apiVersion, kind or metadata.name".to_owned(),
            ));
        }

        objects.push(object);
    }

    Ok(())
}

impl UndeleteArgs {
    pub(super) fn run(self) -> Result<(), Failure> {
        let object = match self.resource {
            Some(resource) => ObjectArgs {
                resource,
                name: self.name,
                namespace: self.namespace,
            },
            None => ObjectArgs {
                resource: "namespaces".to_owned(),
                name: self.namespace,
                namespace: None,
            },
        };

        self.commit.api.run(async |api| {
            let target = object.find_one(api).await?;
            let at = self.at.map(|at| at.to_string()).unwrap_or_default();
            let resource = target.resource.qualified();

            let query = [
                ("resource", &*resource),
                ("namespace", &target.namespace),
                ("name", &target.name),
                ("at", &at),
                self.commit.parameter(),
            ];

            let report = api.post_slow("/kontiki/v1/undelete", &query, apiserver::UNDELETE_MAX);
            self.commit.print(&report.await?)
        })
    }
}

impl CommitFlags {
    fn parameter(&self) -> (&'static str, &'static str) {
        ("dryRun", if self.dry_run { "All" } else { "" })
    }

    fn print(&self, report: &Value) -> Result<(), Failure> {
        let item = |item: &Value| {
            format!(
                "{}/{} {}",
                cell(&item["kind"]).to_lowercase(),
                cell(&item["name"]),
                cell(&item["result"])
            )
        };

        let mut lines: Vec<String> = items(&report["items"]).iter().map(item).collect();

        lines.extend(
            items(&report["warnings"])
                .iter()
                .map(|warning| format!("! {}", cell(warning))),
        );

        lines.extend(parts::in_report(report));

        lines.push(match (&report["firstRevision"], &report["lastRevision"]) {
            _ if self.dry_run => "nothing was changed; repeat the command without --dry-run".to_owned(),
            (Value::Null, _) => "nothing had to be changed".to_owned(),
            (first, last) if first == last => format!("committed as revision {first}"),
            (first, last) => format!("committed as revisions {first} to {last}"),
        });

        self.output.print(report, &lines.join("\n"))
    }
}
