//! `kontiki witness`: a third vote for a cluster of two servers.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use clap::Args;
use command::failure::{Failure, FailureCode};
use command::output::answer;
use command::process::run;
use kontiki_cluster::config::address::{HostAddresses, ListenScope, ServerAddresses};
use kontiki_cluster::config::joined_network::JoinedNetwork;
use kontiki_cluster::peers::WitnessEnrolment;
use kontiki_cluster::witness::{self, WitnessConfig};
use kontiki_host::data_disk::DataDisk;
use kontiki_host::role::ServiceRole;

use super::node::node_name;
use super::server::{bound_port, listen, with_fix};
use super::token::TokenFlags;

/// Flags of `kontiki witness`.
#[derive(Debug, Args)]
#[command(mut_arg("token", |flag| flag.help("Token from `kontiki token create --role witness`")))]
pub(super) struct WitnessArgs {
    /// Configuration file with these flags as keys, without --; by default /etc/kontiki/config.yaml and
    /// /etc/kontiki/config.d/*.yaml are read.
    #[arg(long, env = "KONTIKI_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Directory for the data of the witness.
    #[arg(long, default_value = "/var/lib/kontiki")]
    data_dir: PathBuf,
    /// URL of a server of the cluster (https://HOST:6443). Only the first start needs it.
    #[arg(long)]
    join: Option<String>,
    #[command(flatten)]
    token: TokenFlags,
    /// Name under which commands show this witness; the host name if not given.
    #[arg(long)]
    name: Option<String>,
    /// Address that the witness listens on.
    #[arg(long, default_value = "0.0.0.0")]
    bind: IpAddr,
    /// Address that the servers use to reach this witness; by default that of --bind, or the address that this host sends from.
    #[arg(long)]
    advertise_address: Option<IpAddr>,
    /// Port for connections from the servers.
    #[arg(long, default_value_t = 6444)]
    peer_port: u16,
}

impl WitnessArgs {
    pub(super) fn run(self) -> Result<(), Failure> {
        self.config()
            .and_then(|config| run(crate::compose::witness::run(config, answer)))
            .map_err(with_fix)
    }

    fn config(&self) -> Result<WitnessConfig, Failure> {
        let dir = self.data_dir.join(witness::FOLDER);

        if self.data_dir.join("server").exists() {
            let what = format!("{} has the data of a server", self.data_dir.display());

            return Err(Failure::new(FailureCode::Conflict, what)
                .why("a witness beside a server fails together with it, and would not be without its keys")
                .fix(
                    "run the witness on another host; if this one is no server any more: kontiki uninstall",
                ));
        }

        DataDisk::new(&self.data_dir, ServiceRole::Witness, None).wait();

        let enrolment = match &self.join {
            Some(url) if !witness::is_enrolled(&dir) => {
                Some(WitnessEnrolment::new(url, &self.token.read("witness")?)?)
            }
            _ => None,
        };

        let listener = listen(self.bind, self.peer_port, Some("--peer-port"))?;

        let is_pinned = self.advertise_address.is_some() || !self.bind.is_unspecified();
        let is_new = enrolment.is_some() && !is_pinned;
        let joins = if is_new { self.join.as_deref() } else { None };
        let mut host = HostAddresses::read();

        if let Some(network) = JoinedNetwork::establish(&dir, joins, &host)? {
            network.apply(&mut host);
        }

        let addresses =
            ServerAddresses::choose(ListenScope::of(&listener)?, self.advertise_address, None, &host)?;

        let address = SocketAddr::new(addresses.advertise, bound_port(&listener)?);

        Ok(WitnessConfig {
            dir,
            name: node_name(self.name.as_deref())?,
            listener,
            address,
            enrolment,
        })
    }
}
