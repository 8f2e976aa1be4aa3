//! Clusters and pods in the shapes and sizes of upstream's scheduler_perf. The pods that are present at the start name their
//! nodes, so that a case spends its time on the measured ones.

use http::Method;
use serde_json::{Value, json};

use crate::client::EncodedRequest;
use crate::objects::{NAMESPACE, collection};

const DRIVER: &str = "bench.example.com";
const ZONE: &str = "topology.kubernetes.io/zone";
const HOSTNAME: &str = "kubernetes.io/hostname";
const DEVICES: &str = "/apis/resource.k8s.io/v1";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WorkloadShape {
    Basic,
    Affinity,
    AntiAffinity,
    Spread,
    /// Each measured pod evicts three others.
    Preemption,
    /// Each pod has a bound claim of a driver with a limit for each node.
    Volumes,
    /// Each pod gets a claim for one of the ten devices of a node from a template.
    Devices,
}

pub(super) struct SchedulerWorkload {
    kind: WorkloadShape,
    nodes: usize,
    present: usize,
    measured: usize,
}

pub(super) fn all() -> impl Iterator<Item = SchedulerWorkload> {
    let sizes = [
        (WorkloadShape::Basic, 100, 0, 3000),
        (WorkloadShape::Basic, 500, 500, 1000),
        (WorkloadShape::Affinity, 500, 500, 1000),
        (WorkloadShape::AntiAffinity, 500, 100, 400),
        (WorkloadShape::Spread, 500, 1000, 1000),
        (WorkloadShape::Preemption, 500, 2000, 500),
        (WorkloadShape::Volumes, 500, 500, 1000),
        (WorkloadShape::Devices, 500, 0, 2500),
        (WorkloadShape::Basic, 5000, 1000, 1000),
        (WorkloadShape::Affinity, 5000, 5000, 1000),
        (WorkloadShape::AntiAffinity, 5000, 1000, 1000),
        (WorkloadShape::Spread, 5000, 5000, 2000),
        (WorkloadShape::Preemption, 5000, 20_000, 1000),
        (WorkloadShape::Volumes, 5000, 5000, 1000),
        (WorkloadShape::Devices, 5000, 0, 1000),
    ];

    sizes
        .into_iter()
        .map(|(kind, nodes, present, measured)| SchedulerWorkload {
            kind,
            nodes,
            present,
            measured,
        })
}

fn post(path: impl Into<String>, object: &Value) -> EncodedRequest {
    EncodedRequest::with_body(Method::POST, path, "application/json", object.to_string())
}

impl SchedulerWorkload {
    pub(super) fn name(&self) -> String {
        format!("schedule_{}_{:?}", self.nodes, self.kind).to_lowercase()
    }

    /// The number of bound pods that ends the measurement. With preemption, upstream leaves single pods waiting for minutes.
    pub(super) fn awaited(&self) -> usize {
        self.measured
            - if self.kind == WorkloadShape::Preemption {
                self.measured / 100
            } else {
                0
            }
    }

    pub(super) fn tenth(self) -> SchedulerWorkload {
        SchedulerWorkload {
            nodes: self.nodes / 10,
            present: self.present / 10,
            measured: self.measured / 10,
            ..self
        }
    }

    /// The requests that create the cluster, in steps that depend on each other.
    pub(super) fn cluster(&self) -> [Vec<EncodedRequest>; 3] {
        let mut first: Vec<EncodedRequest> = (0..self.nodes).flat_map(|number| self.node(number)).collect();
        let named = |name: &str, spec: Value| json!({ "metadata": { "name": name }, "spec": spec });
        let selector = json!({ "cel": { "expression": format!("device.driver == '{DRIVER}'") } });
        let request = json!({ "name": "one", "exactly": { "deviceClassName": "bench" } });

        first.extend([
            post(
                "/apis/scheduling.k8s.io/v1/priorityclasses",
                &json!({ "metadata": { "name": "high" }, "value": 10 }),
            ),
            post(
                format!("{DEVICES}/deviceclasses"),
                &named("bench", json!({ "selectors": [selector] })),
            ),
            post(
                format!("{DEVICES}/namespaces/{NAMESPACE}/resourceclaimtemplates"),
                &named("one", json!({ "spec": { "devices": { "requests": [request] } } })),
            ),
        ]);

        let with_volumes = if self.kind == WorkloadShape::Volumes {
            self.present + self.measured
        } else {
            0
        };

        let (volumes, claims): (Vec<EncodedRequest>, _) = (0..with_volumes).map(volume).unzip();
        first.extend(volumes);

        [
            first,
            claims,
            (0..self.present).map(|number| self.pod(number)).collect(),
        ]
    }

    pub(super) fn pods(&self) -> Vec<EncodedRequest> {
        (self.present..self.present + self.measured)
            .map(|number| self.pod(number))
            .collect()
    }

    fn node(&self, number: usize) -> Vec<EncodedRequest> {
        let name = format!("node-{number}");

        let node = json!({
            "metadata": { "name": name, "labels": { HOSTNAME: name, ZONE: format!("zone-{}", number % 3) } },
            "status": { "capacity": { "cpu": "4", "memory": "32Gi", "pods": "110" }, "conditions": [{ "type": "Ready", "status": "True" }] },
        });

        let mut calls = vec![post("/api/v1/nodes", &node)];

        if self.kind == WorkloadShape::Volumes {
            let driver = json!({ "name": DRIVER, "nodeID": name, "allocatable": { "count": 39 } });

            calls.push(post(
                "/apis/storage.k8s.io/v1/csinodes",
                &json!({ "metadata": { "name": name }, "spec": { "drivers": [driver] } }),
            ));
        }

        if self.kind == WorkloadShape::Devices {
            let devices: Vec<Value> = (0..10)
                .map(|device| json!({ "name": format!("device-{device}") }))
                .collect();

            let spec = json!({ "driver": DRIVER, "nodeName": name, "pool": { "name": name, "resourceSliceCount": 1 }, "devices": devices });

            calls.push(post(
                format!("{DEVICES}/resourceslices"),
                &json!({ "metadata": { "name": name }, "spec": spec }),
            ));
        }

        calls
    }

    fn pod(&self, number: usize) -> EncodedRequest {
        let name = format!("pod-{number}");
        let is_measured = number >= self.present;

        let cpu = match (self.kind, is_measured) {
            (WorkloadShape::Preemption, true) => "3",
            (WorkloadShape::Preemption, false) => "900m",
            _ => "100m",
        };

        let mut spec = json!({
            "containers": [{ "name": "pause", "image": "pause:3", "resources": { "limits": { "cpu": cpu, "memory": "500Mi" } } }],
            // No node agent removes the taint of a new node, or ends an evicted pod.
            "tolerations": [{ "operator": "Exists" }],
            "terminationGracePeriodSeconds": 0,
            "automountServiceAccountToken": false,
        });

        let mut labels = json!({ "color": "blue" });
        let selector = json!({ "matchLabels": labels });
        let required = |key: &str| json!({ "requiredDuringSchedulingIgnoredDuringExecution": [{ "labelSelector": selector, "topologyKey": key }] });

        match self.kind {
            WorkloadShape::Affinity => spec["affinity"]["podAffinity"] = required(ZONE),
            WorkloadShape::AntiAffinity => spec["affinity"]["podAntiAffinity"] = required(HOSTNAME),
            WorkloadShape::Spread => {
                spec["topologySpreadConstraints"] = json!([{ "maxSkew": 5, "topologyKey": ZONE, "whenUnsatisfiable": "DoNotSchedule", "labelSelector": selector }]);
            }
            WorkloadShape::Preemption if is_measured => spec["priorityClassName"] = "high".into(),
            WorkloadShape::Volumes => {
                spec["volumes"] = json!([{ "name": "data", "persistentVolumeClaim": { "claimName": name } }])
            }
            WorkloadShape::Devices => {
                spec["resourceClaims"] = json!([{ "name": "one", "resourceClaimTemplateName": "one" }])
            }
            WorkloadShape::Basic | WorkloadShape::Preemption => {}
        }

        if is_measured {
            labels["measured"] = "yes".into();
        } else {
            spec["nodeName"] = format!("node-{}", number % self.nodes).into();
        }

        post(
            collection(NAMESPACE, "pods"),
            &json!({ "metadata": { "name": name, "labels": labels }, "spec": spec }),
        )
    }
}

/// The volume of a pod, and its claim.
fn volume(number: usize) -> (EncodedRequest, EncodedRequest) {
    let name = format!("pod-{number}");
    let modes = ["ReadWriteOnce"];
    let size = json!({ "storage": "1Gi" });
    let volume = json!({ "metadata": { "name": name }, "spec": { "accessModes": modes, "capacity": size, "csi": { "driver": DRIVER, "volumeHandle": name } } });

    let claim = json!({
        "metadata": { "name": name, "annotations": { "pv.kubernetes.io/bind-completed": "yes" } },
        "spec": { "accessModes": modes, "resources": { "requests": size }, "volumeName": name, "storageClassName": "" },
    });

    (
        post("/api/v1/persistentvolumes", &volume),
        post(collection(NAMESPACE, "persistentvolumeclaims"), &claim),
    )
}
