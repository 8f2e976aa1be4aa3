//! Tests Services by sending packets through the kernel, in network namespaces and with every proxier.
//!
//! `cases` is a table of single requests, `scenarios` contains sequences of changes and requests, and `cost` measures
//! the cost of a change. `service` parses the notation for Services, `net` creates the hosts, and `request` sends
//! packets. The tests need root, `ip`, `nft` and `conntrack`; without them, they print a message and pass.

mod cases;
mod copies;
mod cost;
mod fallback;
mod net;
mod openings;
mod policies;
mod proxiers;
mod repairs;
mod request;
mod scenarios;
mod sctp;
mod service;
mod settings;

use net::Net;
use netproxy::kernel::Ipvs;
use proxiers::ProxierFixture;

#[test]
fn nftables_handles_every_case() {
    let Some(net) = Net::new("nft", &["ip", "nft", "conntrack"]) else {
        return;
    };

    net.inside("node", || {
        drop(run_all(&net, ProxierFixture::new(&net, proxiers::nftables(true))))
    });
}

#[test]
fn the_rules_for_an_old_nft_handle_every_case() {
    let Some(net) = Net::new("old", &["ip", "nft", "conntrack"]) else {
        return;
    };

    let wrong = net.inside("node", || {
        cases::run(&net, &mut ProxierFixture::new(&net, proxiers::nftables(false)))
    });

    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
}

#[test]
fn ipvs_handles_every_case() {
    let Some(net) = Net::new("ipvs", &["ip", "nft", "conntrack"]) else {
        return;
    };

    net.inside("node", || match proxiers::ipvs() {
        Ok(proxier) => {
            run_all(&net, ProxierFixture::new(&net, proxier))
                .into_proxier()
                .remove_all()
                .expect("everything can be removed");

            assert!(!Ipvs::has_leftovers().expect("devices can be listed"));
        }
        Err(error) => net::skip(&format!("the kernel does not support IPVS: {error}")),
    });
}

#[test]
fn ipvs_and_nftables_open_ports_only_at_the_chosen_addresses() {
    let Some(net) = Net::new("open", &["ip", "nft", "conntrack"]) else {
        return;
    };

    net.inside("node", || {
        let mut wrong = openings::run(&net, |ranges| proxiers::nftables_at(true, ranges));

        match proxiers::ipvs() {
            Ok(_) => wrong.extend(openings::run(&net, |ranges| {
                proxiers::ipvs_at(ranges).expect("IPVS")
            })),
            Err(error) => net::skip(&format!("the kernel does not support IPVS: {error}")),
        }

        assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
    });
}

#[test]
fn cost_with_nftables_depends_only_on_the_change() {
    let Some(net) = Net::new("cost", &["ip", "nft", "conntrack"]) else {
        return;
    };

    net.inside("node", || {
        let (runtime, mut proxier) = proxiers::nftables(true);
        assert_constant(&cost::measure("nftables", &runtime, &mut proxier));
    });
}

#[test]
fn cost_with_ipvs_depends_only_on_the_change() {
    let Some(net) = Net::new("costi", &["ip", "nft", "conntrack"]) else {
        return;
    };

    net.inside("node", || match proxiers::ipvs() {
        Ok((runtime, mut proxier)) => assert_constant(&cost::measure("ipvs", &runtime, &mut proxier)),
        Err(error) => net::skip(&format!("the kernel does not support IPVS: {error}")),
    });
}

#[test]
fn ipvs_and_nftables_forward_sctp() {
    let Some(net) = Net::new("sctp", &["ip", "nft", "conntrack"]) else {
        return;
    };

    if let Err(error) = net.inside("a", sctp::serve) {
        return net::skip(&format!("the kernel does not support SCTP: {error}"));
    }

    net.inside("node", || {
        sctp::check(&net, ProxierFixture::new(&net, proxiers::nftables(true)));

        match proxiers::ipvs() {
            Ok(proxier) => sctp::check(&net, ProxierFixture::new(&net, proxier)),
            Err(error) => net::skip(&format!("the kernel does not support IPVS: {error}")),
        }
    });
}

#[test]
fn a_policy_selects_the_ingress_proxy_of_another_node() {
    let Some(net) = Net::new("front", &["ip", "nft", "conntrack"]) else {
        return;
    };

    net.inside("node", || policies::check_ingress(&net));
}

#[test]
fn cost_of_a_policy_depends_only_on_the_change() {
    let Some(net) = Net::new("costp", &["ip", "nft"]) else {
        return;
    };

    let [few, many] = [10, 1000].map(|size| net.inside("node", || policies::measure(size)));

    few.into_iter()
        .zip(many)
        .for_each(|(few, many)| assert_constant(&[few, many]));
}

/// Allows for a few more digits in names and numbers.
fn assert_constant(bytes: &[u64]) {
    let least = bytes.iter().min().expect("a size");
    let most = bytes.iter().max().expect("a size");
    assert!(most - least <= least / 10, "{bytes:?}");
}

fn run_all<'a, P: proxiers::TestedProxier>(
    net: &'a Net,
    mut proxied: ProxierFixture<'a, P>,
) -> ProxierFixture<'a, P> {
    let mut wrong = cases::run(net, &mut proxied);
    wrong.extend(copies::run(net, &mut proxied));
    wrong.extend(policies::run(net, &mut proxied));
    wrong.extend(scenarios::run(net, &mut proxied));
    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
    proxied
}
