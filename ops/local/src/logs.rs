//! `kontiki local logs`: prints the log of a host's kontiki process or of its container runtime.

use std::fs::File;
use std::io::{self, Seek, Write};
use std::path::Path;
use std::time::Duration;

use clap::{Args, ValueEnum};
use command::failure::{Failure, FailureCode, FailureContext};

use crate::clusters::{DEFAULT_NAME, existing, hosts};
use crate::layout::HostLayout;

/// How often the file is checked for new lines.
const INTERVAL: Duration = Duration::from_millis(200);

/// Flags of `kontiki local logs`.
#[derive(Debug, Args)]
pub struct LogsArgs {
    /// The host, or the name of a cluster.
    #[arg(default_value = "server-0")]
    host: String,
    /// The cluster's name.
    #[arg(long, visible_alias = "local", default_value = DEFAULT_NAME)]
    name: String,
    /// Continue to print new lines until Ctrl-C.
    #[arg(short, long)]
    follow: bool,
    /// The process whose log is printed.
    #[arg(long, value_enum, default_value_t = LogUnit::Kontiki)]
    unit: LogUnit,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum LogUnit {
    Kontiki,
    Containerd,
}

impl LogsArgs {
    /// Prints the log of the chosen process of a host. A reader that closes the pipe early causes no failure.
    ///
    /// # Errors
    /// There is no such cluster, host or log.
    pub fn run(&self) -> Result<(), Failure> {
        let host = self.host()?;

        let file = match self.unit {
            LogUnit::Kontiki => host.log(),
            LogUnit::Containerd => host.runtime_log(),
        };

        match print(&file, self.follow) {
            // The reader, for example `head`, has all that it wants.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            printed => printed.step(&format!("cannot print {}", file.display())),
        }
    }

    fn host(&self) -> Result<HostLayout, Failure> {
        // The other commands take the cluster's name in this place.
        if self.name == DEFAULT_NAME
            && let Ok(cluster) = existing(&self.host)
        {
            return Ok(cluster.server());
        }

        let hosts = hosts(&existing(&self.name)?);
        let names: Vec<&str> = hosts.iter().map(|host| host.name.as_str()).collect();

        let unknown = Failure::new(FailureCode::NotFound, format!("no such host: {}", self.host)).fix(
            format!("the hosts of cluster {}: {}", self.name, names.join(", ")),
        );

        hosts
            .into_iter()
            .find(|host| host.name == self.host)
            .ok_or(unknown)
    }
}

fn print(path: &Path, follow: bool) -> io::Result<()> {
    let mut file = File::open(path)?;
    let mut stdout = io::stdout().lock();

    loop {
        io::copy(&mut file, &mut stdout)?;
        stdout.flush()?;

        if !follow {
            return Ok(());
        }

        std::thread::sleep(INTERVAL);

        // The file was truncated.
        if file.metadata()?.len() < file.stream_position()? {
            file.rewind()?;
        }
    }
}
