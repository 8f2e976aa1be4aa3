//! The proxy, the registries and the image folder of an installation.

use anyhow::Result;
use tests::hosts::Hosts;
use tests::local::LocalCluster;

use super::machine::Machine;
use super::page::CommandBlock;

#[test]
fn an_installation_pulls_through_its_proxy_and_its_mirrors() -> Result<()> {
    if let Some(reason) = LocalCluster::unfit().or_else(Hosts::unfit) {
        skipped::report!("the images of an installation ({reason})");
        return Ok(());
    }

    let folder = tempfile::tempdir()?;
    let hosts = Hosts::make(1)?;
    let mut machine = Machine::start(&hosts, 0, "images", &folder.path().join("images"))?;

    machine.play(&CommandBlock::new(
        0,
        "bash tests/nodes/docs/images.sh".to_owned(),
        "",
    )?)
}
