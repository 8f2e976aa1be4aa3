//! The content of the objects that are moved: what an import adapts, and what an export writes.

use super::*;

/// An object in a version that its definition lacks makes the whole kind unreadable.
#[tokio::test]
async fn an_import_converts_a_version_that_is_gone_and_keeps_what_has_lost_its_owner() -> Result<()> {
    let site = Site::new()?;
    let cart = |name, kind, spec| stored(("example.com/carts", "shop", name), kind, spec);
    let owner = json!([{"apiVersion": "v1", "kind": "ConfigMap", "name": "lost", "uid": "uid-lost"}]);

    let more = vec![
        cart("old", "example.com/v0 Cart", json!({})),
        stored(
            ("configmaps", "shop", "owned"),
            "v1 ConfigMap",
            json!({"metadata": {"ownerReferences": owner}}),
        ),
    ];

    site.write(&[cluster("v1.36.0"), shop(), more].concat())?;
    let check = site.json("kontiki import snapshot.db --check -o json")?;
    let report = site.json("kontiki import snapshot.db --data-dir new -o json")?;
    assert_eq!(check["findings"], report["findings"]);

    for (text, object) in [
        ("converted from v0", "carts/shop/old"),
        ("without its owners", "configmaps/shop/owned"),
    ] {
        let mut findings = report["findings"].as_array().context("findings")?.iter();
        let found = findings.find(|finding| finding["text"].as_str().is_some_and(|own| own.contains(text)));
        assert_eq!(found.context(text)?["objects"], json!([object]));
    }

    let _server = site.serve("new").await?;

    until("the carts are listed", async || {
        Ok(site
            .run("kubectl -n shop get carts -o name")
            .is_ok_and(|names| names.contains("/old")))
    })
    .await?;

    assert!(
        site.json("kubectl -n shop get configmap owned -o json")?["metadata"]["ownerReferences"].is_null()
    );

    Ok(())
}

#[test]
fn kubectl_reads_back_the_yaml_of_export_and_get() -> Result<()> {
    let site = Site::new()?;
    let dev = DevServer::start(&[])?;
    std::fs::copy(&dev.kubeconfig, site.file("kubeconfig"))?;
    std::fs::write(site.file("check.py"), include_str!("yaml_round_trip.py"))?;

    let trees = if std::env::var_os("KONTIKI_FULL").is_some() {
        20_000
    } else {
        500
    };

    site.run(&format!("python3 check.py {trees}")).map(drop)
}
