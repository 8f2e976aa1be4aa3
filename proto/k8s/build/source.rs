//! Finds the source files of the k8s-openapi crate, wherever cargo has put them: in its cache or in a vendor folder.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

/// Returns the folder with the manifest of the crate. `out` is a folder for temporary files.
///
/// Only `cargo metadata` knows that folder. For this workspace it would download the dependencies of all tests, which
/// `cargo install` and offline builds lack. It is therefore asked about a package that depends on k8s-openapi alone.
pub fn of_k8s_openapi(out: &Path) -> Result<PathBuf, Box<dyn Error>> {
    let manifest = out.join("probe/Cargo.toml");
    fs::create_dir_all(out.join("probe"))?;
    let package = "[workspace]\n[package]\nname = 'probe'\nedition = '2024'\n[lib]\npath = 'lib.rs'";

    fs::write(
        &manifest,
        format!("{package}\n[dependencies]\nk8s-openapi = '={}'\n", version()?),
    )?;

    // The versions that an earlier build has chosen may have left the cache.
    let _ = fs::remove_file(manifest.with_extension("lock"));

    let output = Command::new(env::var("CARGO")?)
        .args([
            "metadata",
            "--offline",
            "--format-version=1",
            "--filter-platform",
            &env::var("TARGET")?,
        ])
        .arg("--manifest-path")
        .arg(&manifest)
        .output()?;

    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        return Err(format!("cannot find the source of k8s-openapi: {errors}").into());
    }

    let metadata: serde_json::Value = serde_json::from_slice(&output.stdout)?;
    let mut packages = metadata["packages"].as_array().into_iter().flatten();
    let found = packages.find(|package| package["name"] == "k8s-openapi");
    let folder = found.and_then(|package| Path::new(package["manifest_path"].as_str()?).parent());

    Ok(folder
        .ok_or("cargo metadata does not list k8s-openapi")?
        .to_owned())
}

/// The version of the crate that is being built. It is part of the crate's `links` key, after which cargo names a variable.
fn version() -> Result<String, Box<dyn Error>> {
    let in_name = |name: &str| {
        Some(
            name.strip_prefix("DEP_K8S_OPENAPI_")?
                .strip_suffix("_VERSION")?
                .to_owned(),
        )
    };

    let found = env::vars_os().find_map(|(name, _)| in_name(name.to_str()?));
    Ok(found.ok_or("k8s-openapi has set no variable DEP_K8S_OPENAPI_<version>_VERSION")?)
}
