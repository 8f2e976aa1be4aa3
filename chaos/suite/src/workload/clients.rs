//! A pod on each node asks a Service by its name and by its address, and a client outside asks an Ingress.

use std::sync::Arc;

use futures::future::join_all;
use serde_json::{Value, json};

use super::pods::controller;
use crate::client::WorkloadClient;
use crate::cluster::NodeObserver;
use crate::history::{ClientRoute, EntryOutcome, HistoryFact};

/// The port of every node that leads to the pod on that node.
const POD_PORT: u16 = 30081;
const INGRESS_PORT: u16 = 80;
const PAUSE_MS: u64 = 400;

/// Serves a page, and two programs that get this page from the Service.
const SERVER: &str = r#"mkdir /tmp/cgi-bin; cd /tmp; echo works >index.html
program() { printf '#!/bin/sh\necho\nexec wget -qO- %s\n' "$2" >"cgi-bin/$1"; chmod +x "cgi-bin/$1"; }
program name http://clients/
program address "http://$CLIENTS_SERVICE_HOST/"
exec httpd -f -p 8080 -h /tmp"#;

const ROUTES: [ClientRoute; 3] = [ClientRoute::Name, ClientRoute::Service, ClientRoute::Ingress];

pub async fn prepare(mut client: WorkloadClient, nodes: Arc<dyn NodeObserver>) {
    let service = json!({"metadata": {"name": "clients"}, "spec": {
        "type": "NodePort", "externalTrafficPolicy": "Local", "selector": {"app": "clients"},
        "ports": [{"port": 80, "targetPort": 8080, "nodePort": POD_PORT}],
    }});

    let ingress = json!({"metadata": {"name": "clients"}, "spec": {
        "defaultBackend": {"service": {"name": "clients", "port": {"number": 80}}},
    }});

    for (collection, object) in [
        ("/api/v1/namespaces/clients/services", service),
        ("/apis/networking.k8s.io/v1/namespaces/clients/ingresses", ingress),
        ("/apis/apps/v1/namespaces/clients/daemonsets", daemon_set()),
    ] {
        client.create(collection, object).await;
    }

    for node in 0..nodes.count() {
        for route in ROUTES {
            while ask(&*nodes, node, route).await != EntryOutcome::Ok {
                client.goes_on(PAUSE_MS).await;
            }
        }
    }
}

fn daemon_set() -> Value {
    let mut object = controller("clients", 0, json!({"command": ["sh", "-c", SERVER]}), 1);

    if let Some(spec) = object["spec"].as_object_mut() {
        spec.remove("replicas");
    }

    object
}

pub async fn run(mut client: WorkloadClient, nodes: Arc<dyn NodeObserver>) {
    let mut visits = Vec::new();

    for node in 0..nodes.count() {
        for route in ROUTES {
            visits.push(visit(client.fork(), &*nodes, node, route));
        }
    }

    join_all(visits).await;
}

/// Local clusters have no systemd that holds the ports of the ingress. Its client tries the next node, as with several
/// addresses in DNS. The pods repeat nothing.
async fn visit(mut client: WorkloadClient, nodes: &dyn NodeObserver, node: usize, route: ClientRoute) {
    while client.goes_on(PAUSE_MS).await {
        let began = client.history.now();
        let mut outcome = ask(nodes, node, route).await;

        if route == ClientRoute::Ingress && outcome != EntryOutcome::Ok {
            outcome = ask(nodes, (node + 1) % nodes.count(), route).await;
        }

        client
            .history
            .since(began, outcome, HistoryFact::Asked { route, node });
    }
}

async fn ask(nodes: &dyn NodeObserver, node: usize, route: ClientRoute) -> EntryOutcome {
    match route {
        ClientRoute::Name => nodes.get(node, POD_PORT, "/cgi-bin/name").await,
        ClientRoute::Service => nodes.get(node, POD_PORT, "/cgi-bin/address").await,
        ClientRoute::Ingress => nodes.get(node, INGRESS_PORT, "/").await,
    }
}
