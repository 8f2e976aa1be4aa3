//! `kontiki apply --atomic` and `kontiki undelete`: several objects in one transaction.

use std::path::{Path, PathBuf};

use clap::Args;
use json_tree::{Value, json};
use netproxy::views::items;

use super::api::{ApiFlags, ObjectArgs};
use super::member::Output;
use super::table::cell;
use crate::backup::moment::Moment;
use crate::failure::{Code, Failure, with_causes};

pub(super) const TRANSACTIONS: &str = "/kontiki/v1/transactions";
/// The kinds that admission needs before others, in this order.
const FIRST: [&str; 5] = ["Namespace", "PriorityClass", "RuntimeClass", "ServiceAccount", "LimitRange"];
/// Depth of folders below one that is given. It ends circles of links.
const DEPTH_MAX: usize = 32;

#[derive(Debug, Args)]
pub(super) struct Apply {
    /// Commit all objects or none. For anything else, use kubectl apply.
    #[arg(long, required = true)]
    atomic: bool,
    /// File or folder with YAML or JSON, or - for standard input. May be given more than once.
    #[arg(short, long, required = true, value_name = "PATH")]
    filename: Vec<PathBuf>,
    /// Also read the folders in a folder.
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
    commit: Commit,
}

#[derive(Debug, Args)]
pub(super) struct Undelete {
    /// Resource, such as deployment or deploy; or RESOURCE/NAME.
    #[arg(required_unless_present = "namespace")]
    resource: Option<String>,
    /// Name of the object.
    name: Option<String>,
    /// Namespace of the object. Without an object, the namespace comes back with its contents.
    #[arg(short, long)]
    namespace: Option<String>,
    /// A time, "10m ago" or rev:NUMBER; by default just before the last deletion began.
    #[arg(long, value_name = "WHEN")]
    at: Option<Moment>,
    #[command(flatten)]
    commit: Commit,
}

#[derive(Debug, Args)]
struct Commit {
    /// Only show what would happen.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    api: ApiFlags,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
}

impl Apply {
    pub(super) fn run(self) -> Result<(), Failure> {
        let mut objects = Vec::new();
        for path in &self.filename {
            read(path, if self.recursive { DEPTH_MAX } else { 1 }, &mut objects)?;
        }
        if objects.is_empty() {
            return Err(Failure::new(Code::Usage, "found no objects")
                .fix("name files, or folders with .yaml, .yml or .json files"));
        }
        objects.sort_by_key(|object| {
            FIRST.iter().position(|kind| object["kind"] == *kind).unwrap_or(FIRST.len())
        });
        let body =
            json!({"items": objects.into_iter().map(|object| json!({"apply": object})).collect::<Value>()});
        self.commit.api.run(async |api| {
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

/// Adds the objects of a file, or of the manifests in a folder.
fn read(path: &Path, depth: usize, objects: &mut Vec<Value>) -> Result<(), Failure> {
    let invalid = |why: String| Failure::new(Code::Usage, format!("cannot use {}", path.display())).why(why);
    if path.is_dir() {
        let entries = std::fs::read_dir(path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
        let mut paths: Vec<PathBuf> =
            entries.map_err(|error| invalid(error.to_string()))?.iter().map(|entry| entry.path()).collect();
        paths.retain(|path| if path.is_dir() { depth > 1 } else { is_manifest(path) });
        paths.sort();
        return paths.iter().try_for_each(|path| read(path, depth - 1, objects));
    }
    let text = access::text_file::read(if path == "-" { Path::new("/dev/stdin") } else { path });
    for object in
        apiserver::documents(&text.map_err(|error| invalid(with_causes(&error)))?).map_err(invalid)?
    {
        if ![&object["apiVersion"], &object["kind"], &object["metadata"]["name"]]
            .iter()
            .all(|field| field.is_string())
        {
            return Err(invalid("an object lacks apiVersion, kind or metadata.name".to_owned()));
        }
        objects.push(object);
    }
    Ok(())
}

pub(super) fn is_manifest(path: &Path) -> bool {
    matches!(path.extension().and_then(|extension| extension.to_str()), Some("yaml" | "yml" | "json"))
}

impl Undelete {
    pub(super) fn run(self) -> Result<(), Failure> {
        let object = match self.resource {
            Some(resource) => ObjectArgs { resource, name: self.name, namespace: self.namespace },
            None => ObjectArgs { resource: "namespaces".to_owned(), name: self.namespace, namespace: None },
        };
        self.commit.api.run(async |api| {
            let (target, at) =
                (object.find_one(api).await?, self.at.map(|at| at.to_string()).unwrap_or_default());
            let resource = target.resource.qualified();
            let query = [
                ("resource", &*resource),
                ("namespace", &target.namespace),
                ("name", &target.name),
                ("at", &at),
                self.commit.parameter(),
            ];
            self.commit.print(&api.post("/kontiki/v1/undelete", &query, &json!({})).await?)
        })
    }
}

impl Commit {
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
        lines.extend(items(&report["warnings"]).iter().map(|warning| format!("! {}", cell(warning))));
        lines.push(match (&report["firstRevision"], &report["lastRevision"]) {
            _ if self.dry_run => "nothing was changed; repeat the command without --dry-run".to_owned(),
            (Value::Null, _) => "nothing had to be changed".to_owned(),
            (first, last) if first == last => format!("committed as revision {first}"),
            (first, last) => format!("committed as revisions {first} to {last}"),
        });
        self.output.print(report, &lines.join("\n"))
    }
}
