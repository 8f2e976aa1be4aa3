//! A cluster is moved in and out: `kontiki import`, `export`, `apply --atomic` with copies, and `kubeconfig create`. No program
//! of upstream's control plane runs here; tests/upstream/swap/moving.sh has those.

mod content;
mod users;

use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use tests::cluster::{DevServer, kontiki, kubectl};
use tests::server::{LOOPBACK, ServerProcess};
use tests::wait::until;

use super::datastores::{self, FIRST_REVISION, Write, enveloped, field};

/// The keys of kubeadm in `kubeadm`, and those of k3s in `k3s`, in the formats of these programs. `old.crt` is a user's.
const KEYS: &str = r#"
    authority() { openssl ecparam -name prime256v1 -genkey -noout -out $1.key; openssl req -x509 -key $1.key -subj /CN=$2 -out $1.crt; }
    user() {
        openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout $1/old.key -out $1/old.crt -CA $1/$2.crt \
            -CAkey $1/$2.key -subj /O=system:masters/CN=old -addext basicConstraints=CA:FALSE -addext extendedKeyUsage=clientAuth
    }
    mkdir kubeadm k3s
    authority kubeadm/ca kubernetes; authority k3s/server-ca k3s-server-ca@1; authority k3s/client-ca k3s-client-ca@1
    user kubeadm ca; user k3s client-ca
    openssl genrsa -traditional -out kubeadm/sa.key 2048; cp kubeadm/sa.key k3s/service.key
    configuration() {
        echo "{kind: EncryptionConfiguration, resources: [{resources: [secrets], providers: [{aescbc: {keys: [
            {name: first, secret: $(printf $1 | base64)}]}}, {identity: {}}]}]}"
    }
    configuration 0123456789abcdef >right.yaml; configuration fedcba9876543210 >wrong.yaml
"#;

/// A folder in which commands run.
struct Site {
    folder: tempfile::TempDir,
    path: String,
}

impl Site {
    fn new() -> Result<Self> {
        let folder = tempfile::tempdir()?;
        let programs = kubectl("1.36", folder.path())?;
        std::os::unix::fs::symlink(std::path::absolute(kontiki()?)?, programs.join("kontiki"))?;

        Ok(Self {
            path: format!("{}:{}", programs.display(), std::env::var("PATH")?),
            folder,
        })
    }

    fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn shell(&self, script: &str) -> Command {
        let mut command = Command::new("bash");

        command
            .args(["-euo", "pipefail", "-c", script])
            .current_dir(self.folder.path())
            .stdin(Stdio::null());

        command
            .env("PATH", &self.path)
            .env("HOME", self.folder.path())
            .env("KUBECONFIG", "kubeconfig");

        command
    }

    /// Returns stdout.
    fn run(&self, script: &str) -> Result<String> {
        let output = self.shell(script).output()?;
        let text = String::from_utf8(output.stdout)?;

        ensure!(
            output.status.success(),
            "{script}\n{text}{}",
            String::from_utf8_lossy(&output.stderr)
        );

        Ok(text)
    }

    fn json(&self, script: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.run(script)?)?)
    }

    fn refuses(&self, script: &str, code: i32, cause: &str) -> Result<()> {
        let output = self.shell(script).output()?;
        let text = String::from_utf8([output.stdout, output.stderr].concat())?;

        ensure!(
            output.status.code() == Some(code) && text.contains(cause),
            "{script}: {}\n{text}",
            output.status
        );

        Ok(())
    }

    /// Writes `snapshot.db` and `state.db`.
    fn write(&self, writes: &[Write]) -> Result<()> {
        self.run("rm -f state.db")?;
        datastores::snapshot(&self.file("snapshot.db"), writes)?;
        datastores::sqlite(&self.file("state.db"), writes)
    }

    /// Starts a server with this data directory. It writes the file `kubeconfig`.
    async fn serve(&self, dir: &str) -> Result<ServerProcess> {
        let mut server = ServerProcess::new(self.folder.path(), dir);
        server.endpoint.kubeconfig = self.file("kubeconfig");
        let mut command = server.with_flags(&LOOPBACK)?;
        command.env("HOME", self.folder.path());
        server.serve(command)?;
        server.ready().await?;
        Ok(server)
    }

    /// A Secret as protobuf that the key of `right.yaml` has encrypted.
    fn secret(&self) -> Result<Write> {
        let metadata = [field(1, b"login"), field(3, b"shop"), field(5, b"uid-login")].concat();
        let entry = [field(1, b"password"), field(2, b"swordfish")].concat();

        std::fs::write(
            self.file("plain"),
            enveloped("v1", "Secret", &[field(1, &metadata), field(2, &entry)].concat()),
        )?;

        self.run(&format!(
            "openssl enc -aes-128-cbc -K 30313233343536373839616263646566 -iv {:032} <plain >sealed",
            0
        ))?;

        let value = [
            b"k8s:enc:aescbc:v1:first:".to_vec(),
            vec![0; 16],
            std::fs::read(self.file("sealed"))?,
        ]
        .concat();

        Ok(("/registry/secrets/shop/login".to_owned(), Some(value)))
    }
}

/// An object as JSON. `key` is the folder, the namespace and the name; `kind` follows the API version.
fn stored((folder, namespace, name): (&str, &str, &str), kind: &str, mut object: Value) -> Write {
    let (api_version, kind) = kind.rsplit_once(' ').expect("a version and a kind");
    object["apiVersion"] = api_version.into();
    object["kind"] = kind.into();
    let metadata = &mut object["metadata"];
    metadata["name"] = name.into();
    metadata["uid"] = format!("uid-{name}").into();
    metadata["creationTimestamp"] = "2020-02-03T04:05:06Z".into();

    if !namespace.is_empty() {
        metadata["namespace"] = namespace.into();
    }

    (
        format!("/registry/{folder}/{namespace}/{name}").replace("//", "/"),
        Some(object.to_string().into_bytes()),
    )
}

/// The least that a source has: namespaces, and a node that shows the release.
fn cluster(version: &str) -> Vec<Write> {
    let namespace = |name| {
        stored(
            ("namespaces", "", name),
            "v1 Namespace",
            json!({"status": {"phase": "Active"}}),
        )
    };

    let node = json!({
        "metadata": {"labels": {"node-role.kubernetes.io/control-plane": "true"}},
        "status": {"nodeInfo": {"kubeletVersion": version}},
    });

    let range = enveloped("v1", "RangeAllocation", &field(2, b"10.43.0.0/16"));

    vec![
        namespace("kube-system"),
        namespace("shop"),
        stored(("minions", "", "old"), "v1 Node", node),
        ("/registry/ranges/serviceips".to_owned(), Some(range)),
        ("compact_rev_key".to_owned(), Some(b"1".to_vec())),
    ]
}

/// Objects of each form in which upstream stores them.
fn shop() -> Vec<Write> {
    let map = |name, value| {
        stored(
            ("configmaps", "shop", name),
            "v1 ConfigMap",
            json!({"data": {"value": value}}),
        )
    };

    let definition = json!({
        "metadata": {"generation": 2},
        "spec": {
            "group": "example.com", "scope": "Namespaced", "preserveUnknownFields": false,
            "names": {"plural": "carts", "kind": "Cart"}, "subresources": {"status": {}},
            "versions": [{"name": "v2", "served": true, "storage": true}, {"name": "v1", "served": true, "storage": false}],
            "validation": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}},
            "additionalPrinterColumns": [{"name": "Items", "type": "integer", "JSONPath": ".spec.items"}],
        },
        "status": {
            "acceptedNames": {"plural": "carts", "singular": "cart", "kind": "Cart", "listKind": "CartList"},
            "conditions": [{"type": "NamesAccepted", "status": "True"}, {"type": "Established", "status": "True"}],
            "storedVersions": ["v1", "v2"],
        },
    });

    let managers = json!([{"manager": "helm", "operation": "Update", "apiVersion": "example.com/v1",
        "fieldsType": "FieldsV1", "fieldsV1": {"f:spec": {}}}]);

    let cart = json!({
        "metadata": {"generation": 7, "finalizers": ["example.com/pay"], "managedFields": managers},
        "spec": {"items": 3}, "status": {"paid": false},
    });

    let service = json!({"spec": {"type": "NodePort", "clusterIP": "10.43.7.7", "ports": [{"port": 80, "nodePort": 31234}]}});
    let definitions = "apiextensions.k8s.io/customresourcedefinitions";

    vec![
        map("kept", "first"),
        map("deleted", "first"),
        stored(("example.com/carts", "shop", "mine"), "example.com/v1 Cart", cart),
        stored(
            (definitions, "", "carts.example.com"),
            "apiextensions.k8s.io/v1beta1 CustomResourceDefinition",
            definition,
        ),
        stored(("services/specs", "shop", "web"), "v1 Service", service),
        ("/registry/configmaps/shop/deleted".to_owned(), None),
        map("kept", "second"),
    ]
}

/// An EndpointSlice as 1.30 stores it.
fn old_slice() -> Write {
    let topology = |name: &[u8], value: &[u8]| field(5, &[field(1, name), field(2, value)].concat());
    let zone = topology(b"topology.kubernetes.io/zone", b"a");
    let host = topology(b"kubernetes.io/hostname", b"old");
    let hints = field(7, &field(1, &field(1, b"b")));
    let endpoint = [field(1, b"10.42.0.7"), zone, host, field(6, b"old"), hints].concat();
    let metadata = [field(1, b"manual"), field(3, b"shop"), field(5, b"uid-manual")].concat();
    let slice = [field(1, &metadata), field(2, &endpoint), field(4, b"IPv4")].concat();
    let value = enveloped("discovery.k8s.io/v1beta1", "EndpointSlice", &slice);
    ("/registry/endpointslices/shop/manual".to_owned(), Some(value))
}

/// A StatefulSet whose revision has another hash than Kontiki's, and the fields of releases before 1.34.
fn database() -> Vec<Write> {
    let labels = json!({"app": "db"});
    let spec = json!({"containers": [{"name": "db", "image": "db:1"}]});
    let mut template = json!({"metadata": {"labels": labels, "creationTimestamp": null}, "spec": spec});
    let set = json!({"metadata": {"generation": 1}, "spec": {"selector": {"matchLabels": labels}, "template": template}});
    let owners = json!([{"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "db", "uid": "uid-db", "controller": true}]);
    template["$patch"] = "replace".into();

    let metadata =
        json!({"labels": {"app": "db", "controller-revision-hash": "db-theirs"}, "ownerReferences": owners});

    let revision = json!({"metadata": metadata, "revision": 1, "data": {"spec": {"template": template}}});

    vec![
        stored(("statefulsets", "shop", "db"), "apps/v1 StatefulSet", set),
        stored(
            ("controllerrevisions", "shop", "db-theirs"),
            "apps/v1 ControllerRevision",
            revision,
        ),
        stored(
            ("pods", "shop", "db-0"),
            "v1 Pod",
            json!({"metadata": metadata, "spec": spec}),
        ),
    ]
}

/// Checks a server that has imported these writes, as the user of the old kubeconfig.
async fn check_shop(site: &Site, writes: &[Write], (pki, authority): (&str, &str)) -> Result<()> {
    let server = site.run("kubectl config view -o 'jsonpath={..server}'")?;

    let keys = format!(
        "--certificate-authority {pki}/{authority} --client-certificate {pki}/old.crt --client-key {pki}/old.key"
    );

    let old = format!("kubectl --kubeconfig /dev/null -n shop --server {server} {keys}");
    let get = |what: &str| site.json(&format!("{old} get {what} -o json --show-managed-fields"));

    let (place, (_, value)) = writes
        .iter()
        .enumerate()
        .find(|(_, (key, _))| key.ends_with("/mine"))
        .context("a cart")?;

    let mut cart: Value = serde_json::from_slice(value.as_ref().context("a value")?)?;
    cart["metadata"]["resourceVersion"] = (FIRST_REVISION + 1 + place as u64).to_string().into();
    assert_eq!(get("carts.v1.example.com mine")?, cart);
    assert!(site.run(&format!("{old} get carts"))?.contains("ITEMS"));
    assert_eq!(get("configmap kept")?["data"]["value"], "second");
    assert_eq!(get("secret login")?["data"]["password"], "c3dvcmRmaXNo");
    site.refuses(&format!("{old} get configmap deleted"), 1, "NotFound")?;
    let hints = json!({"forZones": [{"name": "b"}]});

    let endpoint =
        json!({"addresses": ["10.42.0.7"], "conditions": {}, "nodeName": "old", "zone": "a", "hints": hints});

    assert_eq!(get("endpointslice manual")?["endpoints"], json!([endpoint]));
    let spec = get("service web")?["spec"].take();

    assert_eq!(
        (&spec["clusterIPs"], &spec["ports"][0]["nodePort"]),
        (&json!(["10.43.7.7"]), &json!(31234))
    );

    site.refuses(
        &format!("{old} create service nodeport other --tcp 80 --node-port 31234"),
        1,
        "already allocated",
    )?;

    assert_eq!(
        get("storageclass local")?["metadata"]["annotations"],
        Value::Null,
        "it is not the default"
    );

    let watch = format!(
        "/api/v1/pods?watch=1&timeoutSeconds=5&resourceVersion={}",
        FIRST_REVISION + writes.len() as u64
    );

    assert_eq!(
        site.json(&format!("{old} get --raw '{watch}'"))?["object"]["code"],
        410
    );

    until("the controller has run", async || {
        Ok(get("statefulset db")?["status"]["observedGeneration"] == 1)
    })
    .await?;

    assert_eq!(get("statefulset db")?["status"]["updateRevision"], "db-theirs");
    assert_eq!(get("pod db-0")?["metadata"]["uid"], "uid-db-0");
    Ok(())
}

#[tokio::test]
async fn files_are_imported_and_an_export_has_the_same_objects() -> Result<()> {
    let site = Site::new()?;
    site.run(KEYS)?;

    let writes = [
        cluster("v1.30.2+k3s1"),
        shop(),
        database(),
        vec![site.secret()?, old_slice()],
    ]
    .concat();

    site.write(&writes)?;
    let before = site.run("sha256sum s*.db*")?;

    // What an interrupted import has left.
    site.run("mkdir -p a/server.importing/raft")?;
    site.run("kontiki import state.db --pki k3s --encryption-config right.yaml --set encrypt-resources=carts.example.com --data-dir a")?;
    site.run("kontiki import snapshot.db --pki kubeadm --encryption-config right.yaml --set ecdsa-tokens=true --data-dir b")?;
    assert_eq!(site.run("sha256sum s*.db*")?, before, "the sources are only read");

    assert_eq!(
        site.run("ls a; grep -rl c3dvcmRmaXNo a b || grep -rl example.com/pay a || true")?,
        "server\n",
        "they are encrypted"
    );

    site.refuses("kontiki import snapshot.db --data-dir a", 7, "never replaces")?;

    let server = site.serve("a").await?;
    check_shop(&site, &writes, ("k3s", "server-ca.crt")).await?;

    assert!(
        site.run("kubectl create token default -n shop | cut -d. -f2 | base64 -d || true")?
            .contains(r#""k3s""#)
    );

    site.refuses("kontiki export etcd out --data-dir a", 7, "stop all servers")?;
    drop(server);

    site.run("kontiki export etcd out --data-dir b --encryption-config wrong.yaml")?;
    site.refuses("grep -q swordfish out/snapshot.db", 1, "")?;
    site.run("head -n 9 out/pki/sa.pub >rsa.pub && openssl pkey -in kubeadm/sa.key -pubout | cmp - rsa.pub")?;
    site.run("tail -n +10 out/pki/sa.pub | openssl pkey -pubin -text | grep P-256")?;
    site.run("kontiki import out/snapshot.db --pki out/pki --encryption-config wrong.yaml --data-dir c")?;
    let _server = site.serve("c").await?;
    check_shop(&site, &writes, ("kubeadm", "ca.crt")).await
}

#[test]
fn unfit_sources_are_refused_with_the_cause() -> Result<()> {
    let site = Site::new()?;
    site.run(KEYS)?;

    let refuses = |flags: &str, code, cause| {
        let command = |file| format!("kontiki import {file} --data-dir new {flags}");

        ["snapshot.db", "state.db"]
            .into_iter()
            .try_for_each(|file| site.refuses(&command(file), code, cause))
    };

    let with = |more: Write| site.write(&[cluster("v1.33.0"), vec![more]].concat());
    with(site.secret()?)?;
    refuses("", 7, "no EncryptionConfiguration was given")?;
    refuses("--encryption-config wrong.yaml", 7, "is another one")?;

    for length in ["100", "4096", "-4096", "-4128", "-5"] {
        for file in ["snapshot.db", "state.db"] {
            let script = format!("head -c {length} {file} >cut; kontiki import cut --data-dir new");
            site.refuses(&script, 10, "cut is damaged")?;
        }
    }

    site.refuses(
        "sed s/v1.33.0/v1.33.1/ snapshot.db >cut; kontiki import cut --data-dir new",
        10,
        "checksum is wrong",
    )?;

    site.refuses(
        "gzip -k state.db; kontiki import state.db.gz --data-dir new",
        2,
        "gzip",
    )?;

    for (version, cause) in [("v1.29.9", "too old"), ("", "too old"), ("v1.99.0", "too new")] {
        site.write(&cluster(version))?;
        refuses("", 11, cause)?;
    }

    let trusted = json!({"data": {"ca.crt": site.run("cat k3s/server-ca.crt")?}});

    with(stored(
        ("configmaps", "kube-system", "kube-root-ca.crt"),
        "v1 ConfigMap",
        trusted,
    ))?;

    refuses("--pki kubeadm", 7, "belongs to another cluster")?;
    site.run("cp k3s/client-ca.key k3s/server-ca.key")?;
    refuses("--pki k3s", 2, "not the key of")?;

    with(stored(
        ("minions", "", "other"),
        "v1 Node",
        json!({"spec": {"podCIDRs": ["10.9.1.0/24"]}}),
    ))?;

    refuses("", 7, "a node has the range 10.9.1.0/24")?;

    with(stored(
        ("leasecandidates", "", "a"),
        "coordination.k8s.io/v1beta1 LeaseCandidate",
        json!({}),
    ))?;

    refuses("", 7, "does not serve LeaseCandidate")?;

    with(stored(
        ("poddisruptionbudgets", "shop", "a"),
        "policy/v1beta1 PodDisruptionBudget",
        json!({}),
    ))?;

    refuses("--check", 7, "stored as PodDisruptionBudget of policy/v1beta1")?;
    assert!(!site.file("new").exists(), "nothing is half-made");

    site.run("kontiki import state.db --data-dir new --accept-losses")
        .map(drop)
}

#[test]
fn nothing_is_dropped_without_a_report() -> Result<()> {
    let site = Site::new()?;

    let check = |more: Vec<Write>| {
        site.write(&[cluster("v1.30.0"), more].concat())?;
        site.json("kontiki import snapshot.db --check --accept-losses -o json")
    };

    let refuses = |cause| site.refuses("kontiki import state.db --data-dir new", 7, cause);

    // Go wrote the removed field `clusterName` (15) into every object. 1.31 removed the `source` (2) of a pod's claim (39).
    let pod = |source: &[u8]| {
        let metadata = [
            field(1, b"a"),
            field(3, b"shop"),
            field(5, b"uid-a"),
            field(15, b""),
        ]
        .concat();

        let spec = field(39, &[field(1, b"gpu"), field(2, &field(1, source))].concat());
        let value = enveloped("v1", "Pod", &[field(1, &metadata), field(2, &spec)].concat());
        vec![("/registry/pods/shop/a".to_owned(), Some(value))]
    };

    assert_ne!(check(pod(b""))?["findings"][0]["level"], "loss");

    assert_eq!(
        check(pod(b"mine"))?["findings"][0]["objects"],
        json!(["pods/shop/a"])
    );

    refuses("spec.resourceClaims.#2")?;

    let renamed = |text: &str| text.replace("example.com", "health.example.com");

    let rename = |(key, value): Write| {
        (
            renamed(&key),
            value.map(|value| renamed(&String::from_utf8_lossy(&value)).into_bytes()),
        )
    };

    let health = (
        "/registry/health".to_owned(),
        Some(br#"{"health":"true"}"#.to_vec()),
    );

    let report = check(shop().into_iter().map(rename).chain([health]).collect())?;
    assert_eq!(report["resources"]["carts.health.example.com"], 1);
    assert_ne!(report["findings"][0]["level"], "loss");

    let command = [
        "kube-apiserver",
        "--etcd-servers-overrides=/events#http://a,apps/deployments#http://b",
    ];

    let api = json!({"metadata": {"labels": {"component": "kube-apiserver"}}, "spec": {"containers": [{"command": command}]}});
    let report = check(vec![stored(("pods", "kube-system", "api"), "v1 Pod", api)])?;
    assert_eq!(report["findings"][0]["objects"], json!(["apps/deployments"]));
    refuses("another etcd")
}

#[test]
fn the_log_of_sqlite_is_read_and_its_loss_is_reported() -> Result<()> {
    let site = Site::new()?;
    site.write(&[cluster("v1.33.0"), shop()].concat())?;
    let k3s = rusqlite::Connection::open(site.file("state.db"))?;
    k3s.execute_batch("PRAGMA journal_mode = WAL; DELETE FROM kine WHERE deleted")?;
    let check = "kontiki import copy.db --check -o json";
    let report = site.json(&format!("cp state.db copy.db; {check}"))?;
    assert_eq!(report["resources"]["configmaps"], 1);

    assert!(
        report.to_string().contains("No file with the ending -wal"),
        "{report:#}"
    );

    let report = site.json(&format!("cp state.db-wal copy.db-wal; {check}"))?;
    assert_eq!(report["resources"]["configmaps"], 2);
    assert!(!report.to_string().contains("-wal"), "{report:#}");
    site.run("cmp state.db copy.db; cmp state.db-wal copy.db-wal")?;

    site.refuses(
        &format!("truncate -s -100 copy.db-wal; {check}"),
        7,
        "truncated or damaged",
    )
}

#[test]
fn a_check_reports_what_does_not_carry_over() -> Result<()> {
    let site = Site::new()?;

    let command = [
        "kube-apiserver",
        "--feature-gates=Other=true",
        "--audit-policy-file=/a",
        "--service-node-port-range=1-99",
    ];

    let api = json!({"metadata": {"labels": {"component": "kube-apiserver"}}, "spec": {"containers": [{"command": command}]}});
    let ingress = json!({"metadata": {"annotations": {"nginx.ingress.kubernetes.io/auth-url": "a"}}});

    let objects = vec![
        stored(("pods", "kube-system", "api"), "v1 Pod", api),
        stored(
            ("deployments", "kube-system", "coredns"),
            "apps/v1 Deployment",
            json!({}),
        ),
        stored(
            ("ingress", "shop", "web"),
            "networking.k8s.io/v1 Ingress",
            ingress,
        ),
        stored(
            ("persistentvolumes", "", "disk"),
            "v1 PersistentVolume",
            json!({"spec": {"cinder": {"volumeID": "a"}}}),
        ),
        stored(
            ("storageclasses", "", "a"),
            "storage.k8s.io/v1 StorageClass",
            json!({"provisioner": "kubernetes.io/cinder"}),
        ),
    ];

    site.write(&[cluster("v1.31.0"), objects].concat())?;
    site.run("echo 'node-name: first' >k3s.yaml")?;

    let report = site.json(
        "kontiki import state.db --check --accept-losses --k3s-config k3s.yaml --data-dir new -o json",
    )?;

    let findings = report["findings"].as_array().context("findings")?;

    for (level, topic, part) in [
        ("loss", "volumes", "persistentvolumes/disk"),
        ("action", "classes", "storageclasses/a"),
        ("action", "annotations", "ingresses/shop/web"),
        ("action", "gates", "Other=true"),
        ("action", "flags", "--audit-policy-file"),
        ("action", "keys", "Without --pki"),
        ("note", "CoreDNS", "deployments/kube-system/coredns"),
    ] {
        let is_it =
            |one: &Value| one["level"] == level && one["topic"] == topic && one.to_string().contains(part);

        assert!(findings.iter().any(is_it), "{topic}: {report:#}");
    }

    assert_eq!(report["cluster"]["service-cidr"], "10.43.0.0/16");
    assert_eq!(report["settings"]["service-node-port-range"], "1-99");

    assert!(
        report["configuration"]
            .as_str()
            .is_some_and(|text| text.contains("first")),
        "{report:#}"
    );

    assert!(!site.file("new").exists());
    Ok(())
}

/// `KONTIKI_IMPORT=full` selects 100,000 pods. The limit of CPU time is meant for an optimized program.
#[test]
fn many_objects_need_less_than_a_minute_of_cpu_time() -> Result<()> {
    let site = Site::new()?;

    let count = if std::env::var_os("KONTIKI_IMPORT").is_some() {
        100_000
    } else {
        600
    };

    let variables: Vec<Value> = (0..12)
        .map(|at| json!({"name": format!("NAME_{at}"), "value": "v".repeat(40)}))
        .collect();

    let pod = json!({"metadata": {"labels": {"app": "a"}}, "spec": {"containers": [{"name": "a", "image": "a", "env": variables}]}});
    let pods = (0..count).map(|at| stored(("pods", "shop", &format!("pod-{at}")), "v1 Pod", pod.clone()));
    site.write(&cluster("v1.36.0").into_iter().chain(pods).collect::<Vec<_>>())?;

    for file in ["snapshot.db", "state.db"] {
        let import = format!("kontiki import {file} --data-dir {file}.data -o json >report 2>log");
        let times = site.run(&format!("TIMEFORMAT='%U %S'; (time {import}) 2>&1"))?;

        let seconds = times
            .split_whitespace()
            .map(str::parse::<f64>)
            .sum::<Result<f64, _>>()?;

        eprintln!("{file}: {count} pods in {seconds:.1} s of CPU time");
        assert_eq!(site.json("cat report")?["resources"]["pods"], count);
        assert!(seconds < 60.0, "{seconds} s");
    }

    Ok(())
}

/// Two clusters with the kubeconfigs `kubeconfig` and `other`. The first has an application.
fn two_clusters(site: &Site) -> Result<[DevServer; 2]> {
    let clusters = [DevServer::start(&[])?, DevServer::start(&[])?];
    std::fs::copy(&clusters[0].kubeconfig, site.file("kubeconfig"))?;
    std::fs::copy(&clusters[1].kubeconfig, site.file("other"))?;

    site.run(
        "kubectl create namespace shop
        kubectl -n shop create deployment web --image web:1
        kubectl -n shop expose deployment web --port 80 --type NodePort
        kubectl -n shop create job once --image job:1
        kubectl -n shop create configmap text --from-literal $'tabs=a\\tb\\nc\\e'
        kubectl -n shop wait deployment/web --for 'jsonpath={.status.replicas}=1'",
    )?;

    Ok(clusters)
}

#[test]
fn manifests_move_to_another_cluster() -> Result<()> {
    let site = Site::new()?;
    let _clusters = two_clusters(&site)?;
    let manifests = site.run("kontiki export manifests -n shop | tee shop.yaml")?;

    for word in [
        "uid",
        "resourceVersion",
        "status:",
        "managedFields",
        "clusterIP",
        "nodePort",
        "ReplicaSet",
        "kind: Pod",
    ] {
        assert!(!manifests.contains(word), "{word}: {manifests}");
    }

    site.run("kontiki apply --atomic -f shop.yaml --kubeconfig other; kubectl apply -f shop.yaml --kubeconfig other")?;

    assert_eq!(
        site.run("kubectl --kubeconfig other -n shop get configmap text -o 'jsonpath={.data.tabs}'")?,
        "a\tb\nc\x1b"
    );

    site.run("kubectl --kubeconfig other -n shop delete deployment/web service/web")?;
    site.run("kubectl -n shop get all,configmap -o yaml --show-managed-fields >list.yaml")?;

    // The uid in the file protects an object that only has the same name.
    site.refuses(
        "kontiki apply --atomic -f list.yaml --kubeconfig other",
        7,
        "has another Job/once",
    )?;

    site.run("kubectl --kubeconfig other -n shop delete configmap/text job/once")?;
    let applied = site.run("kontiki apply --atomic -f list.yaml --kubeconfig other")?;

    assert!(
        applied.contains("deployment/web created") && !applied.contains("pod/"),
        "{applied}"
    );

    // In its own cluster, the resourceVersion is a precondition.
    site.run(
        "kubectl -n shop get configmap text -o yaml >map.yaml; kubectl -n shop label configmap text a=b",
    )?;

    site.refuses("kontiki apply --atomic -f map.yaml", 7, "has been modified")?;

    site.run("mkdir base; echo '{namespace: shop, configMapGenerator: [{name: made, literals: [a=b]}]}' >base/kustomization.yaml")?;

    assert!(
        site.run("kontiki apply --atomic -k base")?
            .contains("configmap/made-")
    );

    site.refuses("kontiki apply --atomic -k nowhere", 2, "cannot build nowhere")?;

    let report = site.json("kontiki import --kubeconfig kubeconfig --data-dir new -o json")?;

    assert_eq!(
        (
            &report["resources"]["deployments.apps"],
            &report["resources"]["jobs.batch"]
        ),
        (&json!(1), &json!(1))
    );

    Ok(())
}

#[test]
fn a_new_kubeconfig_has_only_its_role() -> Result<()> {
    let site = Site::new()?;
    let dev = DevServer::start(&[])?;
    std::fs::copy(&dev.kubeconfig, site.file("kubeconfig"))?;

    site.run(
        "kontiki kubeconfig create jane@example.com --role view --namespace default --ttl 1h --file jane",
    )?;

    assert_eq!(site.run("stat -c %a jane")?, "600\n");
    site.run("kubectl --kubeconfig jane get configmaps")?;

    for denied in ["get secrets", "get configmaps -n kube-system"] {
        site.refuses(
            &format!("kubectl --kubeconfig jane {denied}"),
            1,
            r#"User "jane@example.com" cannot"#,
        )?;
    }

    site.run("awk '/client-certificate-data/ {print $2}' jane | base64 -d >jane.crt; openssl x509 -in jane.crt -checkend 3000")?;
    site.refuses("openssl x509 -in jane.crt -checkend 3700", 1, "")?;

    site.refuses(
        "kontiki kubeconfig create joe --role admin -n default --kubeconfig jane",
        8,
        "forbidden",
    )?;

    site.refuses(
        "kontiki kubeconfig create joe --role veiw -A",
        6,
        "cannot find the ClusterRole veiw",
    )?;

    site.refuses(
        "kontiki kubeconfig create system:kube-scheduler --role view -A",
        2,
        "uses this name",
    )?;

    site.refuses(
        "kontiki kubeconfig create joe --role view -A --ttl 400d",
        2,
        "365d",
    )?;

    site.run("kubectl delete rolebinding kontiki:user:jane@example.com=view")?;
    site.refuses("kubectl --kubeconfig jane get configmaps", 1, "Forbidden")?;

    // The binding of a new kubeconfig does not revive the earlier one.
    site.run("kontiki kubeconfig create jane@example.com --role view --namespace default --file second")?;
    site.run("kubectl --kubeconfig second get configmaps")?;
    site.refuses("kubectl --kubeconfig jane get configmaps", 1, "logged in")?;
    site.run("kontiki kubeconfig list | grep 'jane@example.com  *default/view .* valid$'")?;

    let report = site.run("kontiki kubeconfig revoke jane@example.com")?;
    ensure!(
        report.contains("role default/view: kubectl delete rolebindings"),
        "{report}"
    );
    site.refuses("kubectl --kubeconfig second get configmaps", 1, "logged in")?;
    site.refuses("kontiki kubeconfig revoke 0123456789abcdef", 6, "not found")?;
    site.refuses(
        "kontiki kubeconfig revoke system:serviceaccount:a:b",
        2,
        "delete the account",
    )
}
