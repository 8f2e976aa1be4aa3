//! `kontiki revert`: gives an object the content that it had at a time or a revision.

use clap::Args;
use command::failure::{Failure, FailureCode};
use json_tree::json;
use kontiki_backup::moment::RestoreTarget;
use netproxy::views::items;
use values::command_line;

use super::api::ObjectArgs;
use super::connection::{ApiFlags, words};
use super::history::difference;
use super::member::OutputFormat;
use super::parts;
use super::table::cell;

#[derive(Debug, Args)]
pub(super) struct RevertArgs {
    #[command(flatten)]
    object: ObjectArgs,
    /// A time, "10m ago" or rev:NUMBER.
    #[arg(long, value_name = "WHEN")]
    to: RestoreTarget,
    /// Refuse if the content has changed since this moment, such as the revision of a dry run.
    #[arg(long, value_name = "WHEN")]
    from: Option<RestoreTarget>,
    /// Only show the difference, and whether the update would be accepted.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    api: ApiFlags,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = OutputFormat::Table)]
    output: OutputFormat,
}

impl RevertArgs {
    pub(super) fn run(self) -> Result<(), Failure> {
        self.api.run(async |api| {
            let object = self.object.find_one(api).await?;
            let resource = object.resource.qualified();
            let to = self.to.to_string();
            let name = command_line!("{}/{}", resource, object.name);
            let namespace = Some(object.namespace.clone()).filter(|namespace| !namespace.is_empty());
            let arguments = command_line!(
                "{}{}{}",
                name,
                words([("namespace", namespace)]),
                self.api.flags()
            );

            match api.get(&object.path(), &[]).await {
                Err(failure) if failure.is(FailureCode::NotFound) => {
                    let undelete = command_line!("kontiki undelete {} --at {}", arguments, to);
                    return Err(failure.fix(format!("if it was deleted: {undelete}")));
                }
                Err(failure) => return Err(failure),
                Ok(_) => {}
            }

            let from = self.from.map(|from| from.to_string()).unwrap_or_default();

            let query = [
                ("resource", &*resource),
                ("namespace", &object.namespace),
                ("name", &object.name),
                ("to", &to),
                ("from", &from),
                ("fieldManager", "kontiki"),
                ("dryRun", if self.dry_run { "All" } else { "" }),
            ];

            let report = api.post("/kontiki/v1/revert", &query, &json!({})).await?;
            let [from, to] = ["from", "to"].map(|side| report[side]["revision"].to_string());
            let mut lines = vec![difference(&report)];
            lines.extend(
                items(&report["warnings"])
                    .iter()
                    .map(|warning| format!("! {}", cell(warning))),
            );
            lines.extend(parts::in_report(&report));

            lines.push(if report["items"][0]["result"] == "unchanged" {
                format!("{name} unchanged")
            } else if self.dry_run {
                format!(
                    "nothing was changed; to revert: {}",
                    command_line!("kontiki revert {} --from rev:{} --to rev:{}", arguments, from, to)
                )
            } else {
                let command = command_line!("kontiki revert {} --to rev:{}", arguments, from);
                format!("{name} reverted\nundo: {command}")
            });

            self.output.print(&report, &lines.join("\n"))
        })
    }
}
