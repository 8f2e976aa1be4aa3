//! What a server creates by itself: the objects in its folder of manifests, and those that charts expect.

use anyhow::{Result, ensure};
use http::Method;
use serde_json::{Value, json};
use tests::wait::until;

use super::site::{Site, call};

const MAPS: &str = "/api/v1/namespaces/shop/configmaps";
const STORAGE: &str = "/apis/storage.k8s.io/v1/storageclasses";

/// An object precedes its definition and its namespace.
const THING: &str = "{apiVersion: test.example/v1, kind: Thing, metadata: {name: one, namespace: shop}}
---
{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: things.test.example}, spec: {
  group: test.example, scope: Namespaced, names: {kind: Thing, plural: things},
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]}}
---
{apiVersion: v1, kind: Namespace, metadata: {name: shop}}
";

/// The definition of HelmCharts, as a cluster has it after an import from k3s.
const HELM_DEFINITION: &str = "
{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: helmcharts.helm.cattle.io}, spec: {
  group: helm.cattle.io, scope: Namespaced, names: {kind: HelmChart, plural: helmcharts},
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]}}
";

const HELM_CHARTS: &str = "
{apiVersion: helm.cattle.io/v1, kind: HelmChart, metadata: {name: ignored, annotations: {helmcharts.helm.cattle.io/unmanaged: ''}}}
---
{apiVersion: helm.cattle.io/v1, kind: HelmChart, metadata: {name: own, annotations: {helmcharts.cattle.io/managed-by: own}}}
---
{apiVersion: helm.cattle.io/v1, kind: HelmChart, metadata: {name: shop}}
";

/// The years in which a Lease was renewed. No controller runs that would keep it fresh.
const HELD: u16 = 2999;
const EXPIRED: u16 = 2020;

/// ConfigMaps with these names and one value.
fn maps(names: &str, value: &str) -> String {
    let map = |name| {
        format!(
            "---\n{{apiVersion: v1, kind: ConfigMap, metadata: {{name: {name}, namespace: shop}}, data: {{v: {value}}}}}\n"
        )
    };

    names.split(' ').map(map).collect()
}

fn write(site: &Site, server: &str, file: &str, text: &str) -> Result<()> {
    let folder = site.path(&format!("{server}/server/manifests"));
    std::fs::create_dir_all(&folder)?;
    Ok(std::fs::write(folder.join(file), text)?)
}

async fn get(site: &Site, path: &str) -> Result<Value> {
    call(&site.admin("a")?, Method::GET, path, None).await
}

/// Waits until the ConfigMaps are those of `wanted`, which has the form `NAME=VALUE …`.
async fn has_maps(site: &Site, wanted: &str) -> Result<()> {
    until(wanted, async || {
        let listed = get(site, MAPS).await?;

        let shown = |map: &Value| {
            Some(format!(
                "{}={}",
                map["metadata"]["name"].as_str()?,
                map["data"]["v"].as_str()?
            ))
        };

        let found: Vec<String> = listed["items"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(shown)
            .collect();

        ensure!(found.join(" ") == wanted, "{found:?}");
        Ok(true)
    })
    .await
}

async fn status_has(site: &Site, parts: &[&str]) -> Result<()> {
    until("the status", async || {
        let page = site.shell("$0 status --kubeconfig a.kubeconfig")?;
        ensure!(parts.iter().all(|part| page.contains(part)), "{page}");
        Ok(true)
    })
    .await
}

/// Names an object of a removed file in the record of shop.yaml, as a server of an earlier version lets others do.
async fn forge_record(site: &Site) -> Result<()> {
    let marks =
        json!({"kontiki.local/created-by-manifest": "true", "kontiki.local/manifest-file": "removed.yaml"});

    let admin = site.admin("a")?;
    let guard = json!({"metadata": {"name": "guard", "annotations": marks}});

    call(
        &admin,
        Method::POST,
        "/api/v1/namespaces/default/configmaps",
        Some(&guard),
    )
    .await?;

    let records = "/api/v1/namespaces/kube-system/configmaps";

    until("the forged record", async || {
        let mut map =
            get(site, &format!("{records}?labelSelector=kontiki.local/manifest")).await?["items"][0].take();

        let mut record: Value = serde_json::from_str(map["data"]["record"].as_str().unwrap_or_default())?;

        record["dropped"] =
            json!([{"group": "", "kind": "ConfigMap", "name": "guard", "namespace": "default"}]);

        map["data"]["record"] = record.to_string().into();

        let path = format!(
            "{records}/{}",
            map["metadata"]["name"].as_str().unwrap_or_default()
        );

        call(&admin, Method::PUT, &path, Some(&map)).await.map(|_| true)
    })
    .await
}

#[tokio::test]
async fn manifests_are_applied_and_pruned_only_without_doubt() -> Result<()> {
    let Some(site) = Site::enter()? else { return Ok(()) };

    let own =
        "---\n{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: local, labels: {a: b}}}\n";

    let first = format!("{THING}{own}{}", maps("dropped moved stays", "one"));
    write(&site, "a", "shop.yaml", &first)?;
    let a = site.start("a", 11, &[])?;
    has_maps(&site, "dropped=one moved=one stays=one").await?;
    status_has(&site, &["Manifests     1 of 1 applied"]).await?;
    get(&site, "/apis/test.example/v1/namespaces/shop/things/one").await?;

    // A start undoes a deletion. Then a file is cut off, and the folders differ.
    call(&site.admin("a")?, Method::DELETE, &format!("{MAPS}/stays"), None).await?;
    a.stop()?;
    let _a = site.start("a", 11, &[])?;
    has_maps(&site, "dropped=one moved=one stays=one").await?;
    write(&site, "a", "shop.yaml", maps("stays", "cut").trim_end())?;
    status_has(&site, &["shop.yaml: it no longer ends with a line break"]).await?;
    forge_record(&site).await?;
    write(&site, "b", "shop.yaml", &maps("stays", "two"))?;
    write(&site, "b", "other.yaml", "{apiVersion: v1, kind: Con")?;

    let _b = site.start(
        "b",
        12,
        &[
            "--join",
            "https://10.0.0.11:6443",
            "--token-file",
            "a/server/join-token",
        ],
    )?;

    status_has(
        &site,
        &[
            "shop.yaml: it is not applied while it differs",
            "other.yaml: the document from line 1",
        ],
    )
    .await?;

    has_maps(&site, "dropped=one moved=one stays=one").await?;

    write(&site, "a", "shop.yaml", &maps("stays", "two"))?;
    write(&site, "b", "other.yaml", &maps("moved", "two"))?;
    has_maps(&site, "moved=two stays=two").await?;

    let kept = [
        "2 of 2 applied",
        "Namespace shop is no longer in the file, and stays because its deletion would destroy data",
        "CustomResourceDefinition things.test.example is no longer in the file",
        "StorageClass local is no longer in the file, and stays because no manifest has created it",
        "ConfigMap guard is no longer in the file, and stays",
    ];

    status_has(&site, &kept).await?;
    get(&site, &format!("{STORAGE}/local")).await?;
    ensure!(get(&site, "/apis/test.example/v1/things").await?["items"] == json!([]));

    site.shell("rm b/server/manifests/other.yaml")?;
    status_has(&site, &["1 of 1 applied"]).await?;
    has_maps(&site, "moved=two stays=two").await
}

/// Writes the Lease of a Helm controller, and waits until these HelmCharts lack a controller.
async fn lease_leaves(site: &Site, metadata: &str, renewed_year: u16, charts: &[&str]) -> Result<()> {
    let lease = format!(
        "---\n{{apiVersion: coordination.k8s.io/v1, kind: Lease, metadata: {{{metadata}}},
        spec: {{leaseDurationSeconds: 45, renewTime: '{renewed_year}-01-01T00:00:00.000000Z'}}}}\n"
    );

    write(site, "a", "lease.yaml", &lease)?;

    until("the HelmCharts without a controller", async || {
        let status: Value =
            serde_json::from_str(&site.shell("$0 status -o json --kubeconfig a.kubeconfig")?)?;

        let findings = status["findings"].as_array().into_iter().flatten();
        let of_helm = findings.filter(|finding| finding["name"] == "HelmControllerMissing");
        let items = of_helm.flat_map(|finding| finding["items"].as_array().into_iter().flatten());
        let subjects: Vec<&str> = items.filter_map(|item| item["subject"].as_str()).collect();

        ensure!(subjects == charts, "{status}");
        Ok(true)
    })
    .await
}

#[tokio::test]
async fn the_status_says_how_to_add_the_controller_of_helm_charts() -> Result<()> {
    let Some(site) = Site::enter()? else { return Ok(()) };
    let source = "https://github.com/k3s-io/helm-controller/releases";

    write(&site, "a", "charts.yaml", HELM_CHARTS)?;
    let _a = site.start("a", 11, &[])?;
    status_has(&site, &["HelmChart shop: the cluster has no such kind", source]).await?;

    write(&site, "a", "definition.yaml", HELM_DEFINITION)?;
    status_has(&site, &["2 of 2 applied", "default/own, default/shop", source]).await?;

    let own = "helmchart/default/own";
    let of_cluster = "name: helm-controller-lock, namespace: kube-system";

    lease_leaves(&site, of_cluster, HELD, &[own]).await?;
    lease_leaves(&site, of_cluster, EXPIRED, &[own, "helmchart/default/shop"]).await?;
    lease_leaves(
        &site,
        "name: own-lock, namespace: default",
        HELD,
        &["helmchart/default/shop"],
    )
    .await
}

#[tokio::test]
async fn the_names_that_charts_expect_replace_no_object() -> Result<()> {
    let Some(site) = Site::enter()? else { return Ok(()) };
    let dns = "/api/v1/namespaces/kube-system/services/kube-dns";

    let shows = async |path: &str, pointer: &str, wanted: &str| {
        until(path, async || {
            Ok(get(&site, path).await?.pointer(pointer) == Some(&json!(wanted)))
        })
        .await
    };

    let first = site.start("a", 11, &["--cluster-dns", "10.96.0.53"])?;
    shows(dns, "/spec/clusterIP", "10.96.0.53").await?;
    let admin = site.admin("a")?;
    let class = format!("{STORAGE}/local-path");
    call(&admin, Method::DELETE, dns, None).await?;
    let own = json!({"metadata": {"name": "kube-dns"}, "spec": {"clusterIP": "None"}});

    call(
        &admin,
        Method::POST,
        "/api/v1/namespaces/kube-system/services",
        Some(&own),
    )
    .await?;

    // A new cluster creates a class of k3s when an object needs it. Until then, a chart can define its own.
    let traefik = "/apis/networking.k8s.io/v1/ingressclasses/traefik";
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});

    let ingress = json!({"metadata": {"name": "web"}, "spec": {"ingressClassName": "traefik", "defaultBackend": backend}});

    let ingresses = "/apis/networking.k8s.io/v1/namespaces/default/ingresses";
    call(&admin, Method::POST, ingresses, Some(&ingress)).await?;
    shows(traefik, "/spec/controller", "kontiki.local/ingress").await?;
    let own = json!({"metadata": {"name": "local-path"}, "provisioner": "other.example/path"});
    call(&admin, Method::POST, STORAGE, Some(&own)).await?;
    shows(&class, "/provisioner", "other.example/path").await?;

    let claim = json!({"metadata": {"name": "data"}, "spec": {
        "storageClassName": "local-path", "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}},
    }});

    let claims = "/api/v1/namespaces/default/persistentvolumeclaims";
    call(&admin, Method::POST, claims, Some(&claim)).await?;
    call(&admin, Method::DELETE, &class, None).await?;
    shows(&class, "/volumeBindingMode", "WaitForFirstConsumer").await?;
    call(&admin, Method::DELETE, &format!("{claims}/data"), None).await?;
    call(&admin, Method::DELETE, &format!("{ingresses}/web"), None).await?;
    site.shell("$0 config set k3s-classes=false --kubeconfig a.kubeconfig")?;
    call(&admin, Method::DELETE, traefik, None).await?;
    call(&admin, Method::DELETE, &class, None).await?;

    // With the value true, they exist without such objects.
    call(&admin, Method::POST, STORAGE, Some(&own)).await?;
    site.shell("$0 config set k3s-classes=true --kubeconfig a.kubeconfig")?;
    shows(traefik, "/spec/controller", "kontiki.local/ingress").await?;

    first.stop()?;
    let mut second = site.start("a", 11, &[])?;
    second.runs_until(|log| log.contains("a class of this name belongs to another program"))?;
    shows(&class, "/provisioner", "other.example/path").await?;
    call(&site.admin("a")?, Method::DELETE, &class, None).await?;
    shows(&class, "/volumeBindingMode", "WaitForFirstConsumer").await?;
    shows(dns, "/spec/clusterIP", "None").await
}
