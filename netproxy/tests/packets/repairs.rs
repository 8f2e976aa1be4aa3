//! Another program removes what the IPVS proxier has put into the kernel.

use netproxy::compile::ipvs::{IpvsCommand, VirtualServerKey};
use netproxy::kernel::Ipvs;
use netproxy::model::{IpFamily, Protocol};

use crate::net::{self, FAMILIES, Net};
use crate::proxiers::{self, ProxierFixture};
use crate::request::{Flow, request};

#[test]
fn ipvs_objects_that_are_removed_come_back() {
    let Some(net) = Net::new("audit", &["ip", "nft", "conntrack"]) else {
        return;
    };

    net.inside("node", || {
        let mut proxied = match proxiers::ipvs() {
            Ok((runtime, mut proxier)) => {
                assert!(
                    !proxier.repair().expect("the kernel answers"),
                    "nothing is missing at first"
                );

                ProxierFixture::new(&net, (runtime, proxier))
            }
            Err(error) => return net::skip(&format!("the kernel does not support IPVS: {error}")),
        };

        let key = VirtualServerKey {
            protocol: Protocol::Tcp,
            address: net.destination("cluster", IpFamily::V4),
        };

        let backend = net.destination("b", IpFamily::V4);
        let other = || Ipvs::open().expect("the kernel has IPVS");
        let execute = |command| other().execute(&[command]).expect("the kernel accepts it");
        let ip = |words| drop(net.on_node("ip", words));

        let damages: [(&str, &dyn Fn()); 7] = [
            ("a virtual server", &|| execute(IpvsCommand::RemoveServer(key))),
            ("a backend", &|| execute(IpvsCommand::RemoveBackend(key, backend))),
            ("a weight", &|| execute(IpvsCommand::DrainBackend(key, backend))),
            ("the addresses", &|| ip("addr flush dev kube-ipvs0")),
            ("the link", &|| ip("link set kube-ipvs0 down")),
            ("a setting", &|| {
                std::fs::write("/proc/sys/net/ipv4/vs/conntrack", "0").expect("a setting")
            }),
            ("everything", &|| {
                other().remove_all().expect("the kernel accepts it")
            }),
        ];

        let answers = |wanted| {
            FAMILIES.map(|family| {
                request(
                    &net,
                    Flow::Tcp,
                    "client",
                    net.destination("cluster", family),
                    wanted,
                )
            })
        };

        proxied.set("ab");

        for (what, damage) in damages {
            damage();

            // Each call waits for three seconds, or for three events.
            (0..4).for_each(|_| proxied.maintain());
            assert_eq!(answers("ab node"), ["ab node"; 2], "after the removal of {what}");
        }

        // After a command has failed, the proxy applies everything again.
        ip("link del kube-ipvs0");
        proxied.change_while_stopped("c");
        proxied.restart();

        assert_eq!(
            answers("c node"),
            ["c node"; 2],
            "after a reset without the device"
        );
    });
}
