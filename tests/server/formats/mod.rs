//! This version opens the data directories of earlier ones, and every object in them is unchanged.
//!
//! `N.tar.gz` is the data directory of a server that wrote format N. It was taken after a `kill -9` and contains
//! objects of every kind that was served then, encrypted Secrets, several log segments, a snapshot and history. Its
//! keys were created for this purpose. `N.objects.jsonl.gz` contains the objects as `kubectl get -o json` showed them,
//! one in each line. A field may be added by a later version, but none may change or disappear.
//!
//! `1-history` has the history on disk without compression, `2-history` has it with an index value for each object,
//! `3-history` and `4-history` have it with LZ4, and `5-history` with zstd. Each has seven versions of one ConfigMap. Builds for amd64 have written all of them.
//!
//! `3-snapshot` has a snapshot with whole objects and SHA-256, and `4-snapshot` has one with edits and XXH3. Each has similar
//! ConfigMaps, some of which the log changes after the snapshot.
//!
//! A release that writes another format adds a pair of files. The existing ones are never changed.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Instant, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use flate2::read::GzDecoder;
use http::{Method, StatusCode};
use serde_json::{Map, Value};
use tests::api::ApiConnection;
use tests::server::{LOOPBACK, ServerProcess};
use tests::wait::Wait;

/// Objects by namespace and name.
type Objects = BTreeMap<(String, String), Value>;

/// The `apiVersion` and `kind` of objects.
type Kind = (String, String);

/// Kinds that had no controller when the first format was recorded. Their controllers write the status at once, before a
/// client can read what was stored.
const RECONCILED: [&str; 3] = ["DaemonSet", "HorizontalPodAutoscaler", "StatefulSet"];

/// An object that the servers keep up to date. Later versions add to it.
const MAINTAINED: (&str, &str) = ("kube-system", "extension-apiserver-authentication");

/// The data of clusters that were founded with the present feature level and defaults. The others need an upgrade.
const OF_LEVEL_7: [&str; 2] = ["4-history.tar.gz", "5-history.tar.gz"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_format_can_be_opened() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("server/formats");

    let files = std::fs::read_dir(folder)
        .expect("the folder of this test")
        .flatten()
        .map(|file| file.path());

    let archives: Vec<PathBuf> = files
        .filter(|path| path.to_string_lossy().ends_with(".tar.gz"))
        .collect();

    assert!(!archives.is_empty(), "there is no data directory to test with");

    for archive in archives {
        let began = Instant::now();

        let compared = opens(&archive)
            .await
            .unwrap_or_else(|error| panic!("{}: {error:?}", archive.display()));

        eprintln!(
            "{}: {compared} objects are unchanged ({:?})",
            archive.display(),
            began.elapsed()
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_history_of_format_1_is_read_and_continued() -> Result<()> {
    history_is_continued("1-history.tar.gz", [237, 236, 235, 234, 231, 230, 229]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_history_of_format_2_is_read_and_continued() -> Result<()> {
    history_is_continued("2-history.tar.gz", [241, 240, 233, 232, 231, 230, 229]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_history_of_format_3_is_read_and_continued() -> Result<()> {
    history_is_continued("3-history.tar.gz", [247, 246, 237, 236, 235, 234, 232]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_histories_of_formats_4_and_5_are_read_and_continued() -> Result<()> {
    for archive in OF_LEVEL_7 {
        history_is_continued(archive, [254, 253, 252, 251, 250, 249, 248]).await?;
    }

    Ok(())
}

async fn history_is_continued(archive: &str, recorded: [u64; 7]) -> Result<()> {
    let folder = tempfile::tempdir()?;

    let archive = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("server/formats")
        .join(archive);

    let path = "/api/v1/namespaces/default/configmaps/versions";
    let server = start(&archive, folder.path())?;
    server.ready().await?;
    let mut api = server.api().await?;

    let check = async |api: &mut ApiConnection, added: usize| {
        let report = get(api, &format!("{path}?history=versions")).await?;
        let versions = report["versions"].as_array().context("a list of versions")?;
        let revisions: Vec<&Value> = versions.iter().map(|version| &version["revision"]).collect();
        assert_eq!(revisions[added..], recorded);

        assert_eq!(
            get(api, &format!("{path}?at=rev:{}", recorded[6])).await?["data"]["version"],
            "1"
        );

        anyhow::Ok(())
    };

    check(&mut api, 0).await?;

    // Enough to be written to the disk at once.
    for digit in ["1", "2", "3"] {
        let object =
            serde_json::json!({"metadata": {"name": "versions"}, "data": {"version": digit.repeat(900_000)}});

        let (status, _) = api.send(Method::PUT, path, Some(&object)).await?;
        assert_eq!(status, StatusCode::OK);
    }

    let is_current = |generation: std::fs::DirEntry| {
        std::fs::read_to_string(generation.path().join("extent")).is_ok_and(|extent| extent.starts_with("3 "))
    };

    let is_written = async || {
        Ok(std::fs::read_dir(server.data.join("server/history"))?
            .flatten()
            .any(is_current))
    };

    Wait::MINUTE
        .strict()
        .until("the history is written", is_written)
        .await?;

    check(&mut api, 3).await
}

async fn opens(archive: &Path) -> Result<usize> {
    let recorded = recorded(&archive.with_extension("").with_extension("objects.jsonl.gz"))?;
    let folder = tempfile::tempdir()?;
    let server = start(archive, folder.path())?;

    let compared = compare_all(&server, &recorded)
        .await
        .with_context(|| server.log())?;

    if OF_LEVEL_7.iter().any(|name| archive.ends_with(name)) {
        return Ok(compared);
    }

    excludes_its_release(&server)
        .await
        .with_context(|| server.log())?;

    // The later ones were founded with short tokens.
    let extends_tokens = archive.ends_with("1.tar.gz");

    keeps_its_tokens(&server, extends_tokens)
        .await
        .with_context(|| server.log())?;

    Ok(compared)
}

/// Compares every recorded object with the one that the server has, and returns their number.
async fn compare_all(server: &ServerProcess, recorded: &BTreeMap<Kind, Objects>) -> Result<usize> {
    server.ready().await?;
    let mut api = server.api().await?;

    for (kind, objects) in recorded {
        let served = served(&mut api, kind).await?;
        compare(objects, &served).with_context(|| format!("{} {}", kind.0, kind.1))?;
    }

    Ok(recorded.values().map(BTreeMap::len).sum())
}

/// Older data gets the feature level of the previous release at the start. Only a commit raises it further.
async fn excludes_its_release(server: &ServerProcess) -> Result<()> {
    let levels = get(&mut server.api().await?, "/kontiki/v1/feature-level").await?;

    ensure!(levels["used"] == 6, "{levels}");
    Ok(())
}

/// The pods of an earlier version have its defaults for tokens, which become ordinary settings.
async fn keeps_its_tokens(server: &ServerProcess, extends_tokens: bool) -> Result<()> {
    let mut api = server.api().await?;
    let path = "/api/v1/namespaces/kube-system/configmaps/kontiki-settings";
    let extension = extends_tokens.to_string();

    let are_stored = async || {
        let data = &get(&mut api, path).await?["data"];
        Ok(data["ecdsa-tokens"] == "false" && data["extend-token-expiration"] == extension.as_str())
    };

    Wait::MINUTE
        .every_ms(50)
        .until("the earlier defaults are stored", are_stored)
        .await
}

/// Reads the recorded objects of every kind.
fn recorded(file: &Path) -> Result<BTreeMap<Kind, Objects>> {
    let mut kinds: BTreeMap<Kind, Objects> = BTreeMap::new();

    for line in BufReader::new(GzDecoder::new(File::open(file)?)).lines() {
        let mut object: Map<String, Value> = serde_json::from_str(&line?)?;

        // The items of a list do not contain these fields; kubectl adds them.
        let mut take = |field| {
            object
                .remove(field)
                .and_then(|value| value.as_str().map(str::to_owned))
        };

        let kind = take("apiVersion")
            .zip(take("kind"))
            .context("an object has a version and a kind")?;

        let mut object = Value::Object(object);
        let (namespace, name) = key(&object);

        let is_maintained = (&*namespace, &*name) == MAINTAINED || is_aggregated(&object);

        if RECONCILED.contains(&kind.1.as_str()) || is_maintained {
            without_status(&mut object)?;
        }

        kinds.entry(kind).or_default().insert(key(&object), object);
    }

    Ok(kinds)
}

/// Whether an object is a ClusterRole that a controller fills with the rules of others.
fn is_aggregated(object: &Value) -> bool {
    object["aggregationRule"].is_object()
}

/// Removes what a change of the status changes.
fn without_status(object: &mut Value) -> Result<()> {
    let fields = object.as_object_mut().context("an object")?;
    fields.remove("status");

    let metadata = fields
        .get_mut("metadata")
        .and_then(Value::as_object_mut)
        .context("its metadata")?;

    metadata.remove("resourceVersion");
    metadata.remove("managedFields");
    Ok(())
}

fn key(object: &Value) -> (String, String) {
    let field = |name: &str| object["metadata"][name].as_str().unwrap_or_default().to_owned();
    (field("namespace"), field("name"))
}

fn unpack(archive: &Path, folder: &Path) -> Result<()> {
    let mut tar = Command::new("tar")
        .args(["-x", "-C"])
        .arg(folder)
        .stdin(Stdio::piped())
        .spawn()?;

    let mut input = tar.stdin.take().context("a piped input")?;
    std::io::copy(&mut GzDecoder::new(File::open(archive)?), &mut input)?;
    drop(input);
    ensure!(tar.wait()?.success(), "tar cannot unpack the archive");
    Ok(())
}

/// Lists all objects of a kind with one request.
async fn served(api: &mut ApiConnection, (version, kind): &Kind) -> Result<Objects> {
    let root = if version.contains('/') {
        format!("/apis/{version}")
    } else {
        format!("/api/{version}")
    };

    let resources = get(api, &root).await?;
    let resources = resources["resources"].as_array().context("a list of resources")?;

    let is_it = |resource: &&Value| {
        resource["kind"] == kind.as_str() && !resource["name"].as_str().unwrap_or_default().contains('/')
    };

    let resource = resources
        .iter()
        .find(is_it)
        .context("the kind is not served any more")?;

    let plural = resource["name"].as_str().context("a resource has a name")?;
    let mut list = get(api, &format!("{root}/{plural}")).await?;

    let Value::Array(mut items) = list["items"].take() else {
        bail!("a list has items")
    };

    // The role `kontiki:metrics-reader` is newer than all recorded ones.
    for role in items.iter_mut().filter(|item| is_aggregated(item)) {
        let rules = role["rules"].as_array_mut().context("a role has rules")?;
        rules.retain(|rule| rule["apiGroups"][0] != "metrics.k8s.io");
    }

    Ok(items.into_iter().map(|item| (key(&item), item)).collect())
}

async fn get(api: &mut ApiConnection, path: &str) -> Result<Value> {
    let (status, answer) = api.send(Method::GET, path, None).await?;
    ensure!(status == StatusCode::OK, "{path}: {status} {answer}");
    Ok(answer)
}

fn compare(recorded: &Objects, served: &Objects) -> Result<()> {
    for ((namespace, name), object) in recorded {
        let found = served.get(&(namespace.clone(), name.clone()));
        let found = found.with_context(|| format!("{namespace}/{name} is missing"))?;

        if let Some(difference) = difference(object, found) {
            bail!("{namespace}/{name}: {difference}");
        }
    }

    Ok(())
}

/// The first field that has changed or is missing; `None` if the recorded value is contained in the served one.
fn difference(recorded: &Value, served: &Value) -> Option<String> {
    let within = |name: &str, recorded: &Value, served: Option<&Value>| match served {
        Some(served) => difference(recorded, served).map(|inner| format!(".{name}{inner}")),
        None => Some(format!(".{name} was {recorded} and is missing")),
    };

    match (recorded, served) {
        (Value::Object(recorded), Value::Object(served)) => recorded
            .iter()
            .find_map(|(name, value)| within(name, value, served.get(name))),
        (Value::Array(recorded), Value::Array(served)) if recorded.len() == served.len() => recorded
            .iter()
            .enumerate()
            .find_map(|(index, value)| within(&index.to_string(), value, served.get(index))),
        _ => (recorded != served).then(|| format!(" was {recorded} and is {served}")),
    }
}

/// Starts a server with the data directory in an archive.
fn start(archive: &Path, folder: &Path) -> Result<ServerProcess> {
    let mut server = ServerProcess::new(folder, "data");
    std::fs::create_dir(&server.data)?;
    unpack(archive, &server.data)?;

    let generations = std::fs::read_dir(server.data.join("server/history"))
        .into_iter()
        .flatten()
        .flatten();

    for extent in generations
        .map(|generation| generation.path().join("extent"))
        .filter(|file| file.exists())
    {
        // The history would expire a week after it was recorded. The last number is the time of its end.
        let recorded = std::fs::read_to_string(&extent)?;

        let (rest, _) = recorded
            .rsplit_once(' ')
            .context("an extent has several numbers")?;

        std::fs::write(extent, format!("{rest} {}\n", UNIX_EPOCH.elapsed()?.as_micros()))?;
    }

    // The load balancer would write the status of stored Services before they are compared.
    let flags = ["--name", "first", "--disable", "servicelb"];
    server.spawn(server.with_flags(&[flags, LOOPBACK].concat())?)?;

    // The controllers may change objects soon after the start.
    server.wait = Wait::MINUTE.every_ms(50);
    Ok(server)
}

#[test]
fn only_changed_and_missing_fields_are_differences() {
    let value = |text: &str| serde_json::from_str(text).expect("JSON");

    for (recorded, served, expected) in [
        (r#"{"a": 1}"#, r#"{"a": 1, "b": 2}"#, None),
        (r#"{"a": [{"b": 1}]}"#, r#"{"a": [{"b": 1, "c": 2}]}"#, None),
        (
            r#"{"a": {"b": 1}}"#,
            r#"{"a": {"b": 2}}"#,
            Some(".a.b was 1 and is 2"),
        ),
        (
            r#"{"a": {"b": 1}}"#,
            r#"{"a": {}}"#,
            Some(".a.b was 1 and is missing"),
        ),
        (
            r#"{"a": [1]}"#,
            r#"{"a": [1, 2]}"#,
            Some(".a was [1] and is [1,2]"),
        ),
    ] {
        assert_eq!(
            difference(&value(recorded), &value(served)).as_deref(),
            expected,
            "{recorded} and {served}"
        );
    }
}
