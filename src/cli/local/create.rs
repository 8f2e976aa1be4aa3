//! `kontiki local create`, which starts an empty cluster or a copy of another one.

use std::io::Write as _;

use clap::Args;
use command::failure::{Failure, FailureContext as _};
use command::process::run;
use command::progress::ProgressReporter;
use jiff::SignedDuration;
use kontiki_cluster::kubeconfig::{KubeconfigClient, KubeconfigOverrides};
use kontiki_local::clusters::usage;
use values::command_line;

use crate::cli::rehearsal::{CopyFlags, CopyVolumesFlag};
use crate::cli::server_dir::create_server_dir;
use crate::cli::volume;

/// The time in which the further hosts join, so that they get a share of the volumes.
const JOINING: SignedDuration = SignedDuration::from_secs(15);

#[derive(Debug, Args)]
pub(in crate::cli) struct CreateFlags {
    #[command(flatten)]
    create: kontiki_local::CreateArgs,
    #[command(flatten)]
    copy: CopyFlags,
}

impl CreateFlags {
    pub(super) fn run(self, progress: &ProgressReporter) -> Result<(), Failure> {
        let Self { create, copy } = self;

        if copy.is_given() {
            create.check_new()?;
        }

        let Some(source) = copy.read(progress)? else {
            return create.run(progress);
        };

        let wait = if create.has_several_hosts() {
            JOINING
        } else {
            SignedDuration::ZERO
        };

        let rehearsal = source.copy(CopyVolumesFlag::Restored(wait))?;
        drop(source);
        let settings = create.settings_of_copy(&rehearsal.copy.cluster)?;
        rehearsal.tell()?;
        let has_volumes = rehearsal.restores_volumes();
        let write = |dir: &std::path::Path| create_server_dir(dir, |dir| rehearsal.write(dir));
        let cluster = create.run_as_copy(&settings, write, progress)?;
        let name = &cluster.name;

        if has_volumes {
            let remote = KubeconfigClient::read(&[cluster.kubeconfig()], KubeconfigOverrides::default())?;
            let patience = create.timeout() + wait.unsigned_abs();

            let ended = run(async {
                let client = controller_runtime::Client::new(remote.client("kontiki"));
                volume::follow_restore(&client, name, patience, progress).await
            })?;

            writeln!(std::io::stderr(), "{}", ended.text()).step("cannot write to stderr")?;

            // A new operation lacks the password of the original's backups.
            ended.result().map_err(|failure| {
                let command = command_line!("kontiki local delete {}", name);
                failure.fix(format!("run `{command}`, and create the copy again"))
            })?;
        }

        usage(&cluster)?;

        writeln!(
            std::io::stderr(),
            "! pass --local {name} to commands of kontiki: on a server, some use that server instead of KUBECONFIG"
        )
        .step("cannot write to stderr")
    }
}
