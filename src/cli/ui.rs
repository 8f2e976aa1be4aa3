//! `kontiki ui`: the link that opens the web UI as the user of the kubeconfig.

use clap::Args;
use command::failure::Failure;
use command::progress::ProgressReporter;
use json_tree::json;

use super::connection::ApiFlags;
use super::member::OutputFormat;
use super::table::cell;

#[derive(Debug, Args)]
pub(super) struct UiArgs {
    #[command(flatten)]
    api: ApiFlags,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = OutputFormat::Table)]
    output: OutputFormat,
}

impl UiArgs {
    pub(super) fn run(self, progress: &ProgressReporter) -> Result<(), Failure> {
        self.api.run(async |api| {
            let step = progress.step("link");
            let mut report = api.post("/kontiki/v1/sign-in", &[], &json!({})).await?;

            // Browsers send no fragment, so the code is in no log.
            let query = namespace_query(api.namespace());
            let url = format!("{}/ui/{query}#code={}", api.server(), cell(&report["code"]));

            step.done(&format!(
                "open this link within five minutes; it signs in once, as {}",
                cell(&report["user"])
            ));

            report["url"] = json!(url);
            self.output.print(&report, &url)
        })
    }
}

/// Tells the page the namespace of the kubeconfig's context, on which it opens for a user who may not see the whole cluster.
fn namespace_query(namespace: &str) -> String {
    let is_name = namespace.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');

    if is_name && !matches!(namespace, "" | "default") {
        format!("?namespace={namespace}")
    } else {
        String::new()
    }
}
