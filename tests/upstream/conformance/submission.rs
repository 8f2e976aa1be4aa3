//! Writes the four files that the CNCF's repository k8s-conformance wants for a product.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::suite::LOG;

/// The report that e2e.test writes into its `--report-dir`.
const JUNIT: &str = "junit_01.xml";

/// Makes the folder `submission` from the files of a run in which all tests have passed.
pub fn write(output: &Path, run: &str, hosts: (u8, u8)) -> Result<PathBuf> {
    let folder = output.join("submission");
    std::fs::create_dir_all(&folder)?;

    for name in [LOG, JUNIT] {
        std::fs::copy(output.join(run).join(name), folder.join(name))
            .with_context(|| format!("copying {name}"))?;
    }

    let printed = Command::new(tests::cluster::kontiki()?)
        .arg("--version")
        .output()?
        .stdout;

    let printed = String::from_utf8_lossy(&printed);

    let version = printed
        .split_whitespace()
        .last()
        .context("the version of kontiki")?;

    std::fs::write(folder.join("PRODUCT.yaml"), product(version))?;
    std::fs::write(folder.join("README.md"), instructions(hosts))?;
    Ok(folder)
}

fn product(version: &str) -> String {
    format!(
        "vendor: Kontiki
name: Kontiki
version: {version}
type: distribution
description: One binary that is a complete Kubernetes, with an embedded Raft log in the place of etcd.
# The submitter fills in the following.
website_url: ''
repo_url: ''
documentation_url: ''
product_logo_url: ''
contact_email_address: ''
"
    )
}

fn instructions((servers, agents): (u8, u8)) -> String {
    format!(
        "# Reproduce the results

You need root on Linux with containerd, a clone of Kontiki's repository, and a folder with these programs of Kubernetes 1.36: \
e2e.test, ginkgo, kubectl, agnhost, sample-apiserver and etcd.

```sh
cargo build --release -p kontiki
UPSTREAM=FOLDER KONTIKI=target/release/kontiki cargo run -p tests --bin conformance -- --servers {servers} --agents {agents}
```

The second command packs the images of the tests from these programs, creates a cluster with `kontiki local create --servers \
{servers} --agents {agents}`, and runs all tests with the label Conformance. It writes this folder if all of them pass.
"
    )
}
