//! Measures the cost of changing one Service among many. The bytes sent to the kernel must not depend on the number of
//! Services. The CPU time of the proxy and its tools is printed.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, Instant};

use netproxy::diff::AppliedFrontends;
use netproxy::model::{
    PortEndpoint, Protocol, Service, ServiceId, ServiceModel, ServicePort, SliceEndpoints,
};
use netproxy::proxier::Proxier;
use nix::sys::resource::{UsageWho, getrusage};
use tokio::runtime::Runtime;

/// Number of changes in one measurement.
const CHANGES: u32 = 20;

/// The numbers of Services to measure; `KONTIKI_TEST_SERVICES` overrides them, for example with `10,1000,10000`.
pub fn sizes() -> Vec<u32> {
    let wanted = std::env::var("KONTIKI_TEST_SERVICES").unwrap_or_else(|_| "10,300".to_owned());

    wanted
        .split(',')
        .map(|size| size.trim().parse().expect("a number of services"))
        .collect()
}

/// Returns the bytes that the change of one Service takes, for each number of Services, and prints all measurements.
#[allow(clippy::print_stderr, reason = "the figures are for people")]
pub fn measure<P: Proxier>(name: &str, runtime: &Runtime, proxier: &mut P) -> Vec<u64> {
    sizes()
        .into_iter()
        .map(|size| {
            let cost = measure_one(size, runtime, proxier);

            eprintln!(
                "{name}: one changed service among {size}: {} bytes, {:.2} CPU-ms, {:.2} ms; all at once: {} bytes, \
                 {:.0} CPU-ms, {:.0} ms",
                cost.change.bytes,
                ms(cost.change.cpu),
                ms(cost.change.wall),
                cost.begin.bytes,
                ms(cost.begin.cpu),
                ms(cost.begin.wall),
            );

            cost.change.bytes
        })
        .collect()
}

struct Cost {
    bytes: u64,
    cpu: Duration,
    wall: Duration,
}

struct Costs {
    begin: Cost,
    change: Cost,
}

fn measure_one<P: Proxier>(size: u32, runtime: &Runtime, proxier: &mut P) -> Costs {
    let mut state = ServiceModel::default();

    for number in 0..size {
        let (service, slice) = objects(number, 3);
        state.set_service(service.id.clone(), Some(service));
        state.set_slice(slice);
    }

    let mut applied = AppliedFrontends::default();
    let all: BTreeSet<ServiceId> = state.services().cloned().collect();
    let changes = applied.changes(&all, |id| state.frontends(id, "here"));

    let begin = cost(proxier, |proxier| {
        runtime
            .block_on(proxier.reset(&[], &changes))
            .expect("the kernel takes them")
    });

    applied.record(changes);

    let mut change = cost(proxier, |proxier| {
        for round in 0..CHANGES {
            let (service, slice) = objects(size / 2, 2 + round % 2);
            state.set_slice(slice);
            let changes = applied.changes(&BTreeSet::from([service.id]), |id| state.frontends(id, "here"));

            runtime
                .block_on(proxier.change(&changes))
                .expect("the kernel takes the change");

            applied.record(changes);
        }
    });

    change.bytes /= u64::from(CHANGES);
    change.cpu /= CHANGES;
    change.wall /= CHANGES;
    Costs { begin, change }
}

fn cost<P: Proxier>(proxier: &mut P, act: impl FnOnce(&mut P)) -> Cost {
    let bytes = proxier.sent_bytes();
    let cpu = cpu();
    let began = Instant::now();
    act(proxier);
    let wall = began.elapsed();

    Cost {
        bytes: proxier.sent_bytes() - bytes,
        cpu: self::cpu() - cpu,
        wall,
    }
}

/// The CPU time of this process and the programs that it ran.
pub fn cpu() -> Duration {
    let of = |who| {
        let usage = getrusage(who).expect("the process can read its own usage");
        let user = usage.user_time();
        let system = usage.system_time();
        let micros = (user.tv_sec() + system.tv_sec()) * 1_000_000 + user.tv_usec() + system.tv_usec();
        Duration::from_micros(u64::try_from(micros).expect("CPU time is positive"))
    };

    of(UsageWho::RUSAGE_SELF) + of(UsageWho::RUSAGE_CHILDREN)
}

pub fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}

/// Returns a Service with its own address and its own backends.
fn objects(number: u32, backends: u32) -> (Service, SliceEndpoints) {
    let id = ServiceId {
        namespace: "default".into(),
        name: format!("service-{number:05}"),
    };

    let port = ServicePort {
        name: "http".into(),
        protocol: Protocol::Tcp,
        port: 80,
        node_port: None,
    };

    let address = |network: u32, number: u32| IpAddr::from(Ipv4Addr::from_bits((network << 24) + number));

    let service = Service {
        id: id.clone(),
        cluster: vec![address(11, number + 1)],
        external: Vec::new(),
        balancer: Vec::new(),
        source_ranges: Vec::new(),
        ports: vec![port],
        affinity: None,
        internal_local: false,
        external_local: false,
        ..Service::default()
    };

    let endpoints = (0..backends).map(|backend| PortEndpoint {
        port_name: "http".into(),
        protocol: Protocol::Tcp,
        address: (address(10, 0x00f4_0000 + number * 4 + backend), 8080).into(),
        node: Some("there".into()),
        ready: true,
        hints: Default::default(),
        serving_while_terminating: false,
    });

    let slice = SliceEndpoints {
        service: id,
        name: "slice".into(),
        endpoints: endpoints.collect(),
    };

    (service, slice)
}
