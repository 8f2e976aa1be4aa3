//! Merges an administrator's settings into the configuration of containerd.
//!
//! containerd's own `imports` cannot do that: before 2.0, a file that names a plugin replaces the whole section of that plugin.
//! Here tables are merged key by key, and all other values are replaced.

mod versions;

use std::io;
use std::path::{Path, PathBuf};

use access::text_file;
use toml::{Table, Value};

use versions::{CRI, to_version_2};

pub(crate) const DIR: &str = "/etc/kontiki/containerd.d";
const RUNC_SHIM: &str = "io.containerd.runc.v2";

/// The settings on which the node relies.
const RESERVED: [&[&str]; 10] = [
    &["root"],
    &["state"],
    &["imports"],
    &["grpc", "address"],
    &["ttrpc", "address"],
    &["plugins", CRI, "cni", "bin_dir"],
    &["plugins", CRI, "cni", "bin_dirs"],
    &["plugins", CRI, "cni", "conf_dir"],
    &["plugins", CRI, "registry", "config_path"],
    &[
        "plugins",
        CRI,
        "containerd",
        "runtimes",
        "runc",
        "options",
        "Root",
    ],
];

/// One file, with the names of version 2 of the configuration.
#[derive(Debug)]
pub(super) struct DropIn {
    pub path: PathBuf,
    pub settings: Table,
}

/// No variant quotes a line, because a file may have the password of a registry.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DropInError {
    #[error("cannot read {}: {error}", path.display())]
    Unreadable { path: PathBuf, error: io::Error },
    #[error("{}, line {line}: {message}", path.display())]
    Syntax {
        path: PathBuf,
        line: usize,
        message: String,
    },
    #[error("{}: Kontiki sets {key} itself", path.display())]
    Reserved { path: PathBuf, key: String },
    #[error("{}: the handler {handler} has no runtime_type", path.display())]
    NoShim { path: PathBuf, handler: String },
    #[error("{}: the program {program} of the handler {handler} is not installed", path.display())]
    NoProgram {
        path: PathBuf,
        handler: String,
        program: String,
    },
    #[error("{}: default_runtime_name is {handler}, but no handler has that name", path.display())]
    NoDefault { path: PathBuf, handler: String },
    #[error("{}: containerd refuses it: {message}", path.display())]
    Refused { path: PathBuf, message: String },
    #[error("containerd does not start with the files in {DIR}: {message}")]
    NoStart { message: String },
    #[error("{}: this version of containerd ignores {key}; the other settings apply", path.display())]
    Ignored { path: PathBuf, key: String },
}

/// The files of a folder that end with `.toml`, in the order of their names.
pub(super) fn files(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = match text_file::in_folder(folder, &["toml"]) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        files => files?,
    };

    files.retain(|path| !text_file::is_hidden(path));
    Ok(files)
}

pub(super) fn read(folder: &Path) -> Result<Vec<DropIn>, DropInError> {
    let unreadable = |path: &Path, error| DropInError::Unreadable {
        path: path.to_owned(),
        error,
    };

    let mut drop_ins = Vec::new();

    for path in files(folder).map_err(|error| unreadable(folder, error))? {
        let text = text_file::read_to_string(&path).map_err(|error| unreadable(&path, error))?;
        drop_ins.push(DropIn::parse(path, &text)?);
    }

    Ok(drop_ins)
}

impl DropIn {
    fn parse(path: PathBuf, text: &str) -> Result<Self, DropInError> {
        match text.parse::<Table>() {
            Ok(settings) => Ok(Self {
                path,
                settings: to_version_2(settings),
            }),
            Err(error) => {
                let before = text.bytes().take(error.span().map_or(0, |span| span.start));

                Err(DropInError::Syntax {
                    path,
                    line: before.filter(|byte| *byte == b'\n').count() + 1,
                    message: error.message().to_owned(),
                })
            }
        }
    }
}

/// The settings of all files. Later ones win.
pub(super) fn combined(drop_ins: &[DropIn]) -> Table {
    let mut all = Table::new();

    for drop_in in drop_ins {
        versions::merge(&mut all, drop_in.settings.clone());
    }

    all
}

/// The whole configuration. An added handler with the shim of runc gets the cgroup driver of the node, and a folder for its state.
pub(super) fn configuration(base: &Table, settings: &Table) -> Table {
    let mut whole = base.clone();

    for (name, _) in handlers(settings).filter(|(_, handler)| shim_of(handler) == Some(RUNC_SHIM)) {
        let mut options = Table::new();

        if let Some(driver) = cgroup_driver(base, "runc") {
            options.insert("SystemdCgroup".to_owned(), driver.clone());
        }

        if let Some(state) = base.get("state").and_then(Value::as_str) {
            options.insert("Root".to_owned(), format!("{state}/{name}").into());
        }

        let path = ["plugins", CRI, "containerd", "runtimes", name, "options"];
        versions::merge(&mut whole, versions::nested(&path, options.into()));
    }

    versions::merge(&mut whole, settings.clone());
    whole
}

/// Finds what containerd would accept although pods would not start with it. `is_installed` takes a name or a path.
pub(super) fn validate(
    base: &Table,
    drop_ins: &[DropIn],
    is_installed: impl Fn(&str) -> bool,
) -> Result<(), DropInError> {
    let whole = configuration(base, &combined(drop_ins));

    for DropIn { path, settings } in drop_ins {
        let path = path.clone();

        if let Some(key) = reserved_key(base, settings) {
            return Err(DropInError::Reserved { path, key });
        }

        let merged = handlers(&whole).filter(|(name, _)| handlers(settings).any(|(own, _)| own == *name));

        for (name, merged) in merged {
            let handler = name.to_owned();

            let Some(programs) = programs_of(merged) else {
                return Err(DropInError::NoShim { path, handler });
            };

            if let Some(program) = programs.into_iter().find(|program| !is_installed(program)) {
                return Err(DropInError::NoProgram {
                    path,
                    handler,
                    program,
                });
            }
        }

        let default = at(settings, &["plugins", CRI, "containerd", "default_runtime_name"]);

        if let Some(handler) = default.and_then(Value::as_str)
            && handlers(&whole).all(|(name, _)| name != handler)
        {
            let handler = handler.to_owned();
            return Err(DropInError::NoDefault { path, handler });
        }
    }

    Ok(())
}

/// The first setting that the output of `containerd config dump` lacks. containerd skips what it does not know.
pub(super) fn ignored(drop_ins: &[DropIn], dump: &str) -> Option<DropInError> {
    let known = to_version_2(dump.parse().ok()?);

    drop_ins.iter().find_map(|drop_in| {
        Some(DropInError::Ignored {
            path: drop_in.path.clone(),
            key: missing_key(&drop_in.settings, &known)?,
        })
    })
}

fn missing_key(settings: &Table, known: &Table) -> Option<String> {
    settings.iter().find_map(|(key, value)| {
        let found = known.iter().find(|(other, _)| other.eq_ignore_ascii_case(key));

        match (value, found) {
            (Value::Table(inner), Some((_, Value::Table(known)))) => {
                Some(format!("{}.{}", dotted(&[key]), missing_key(inner, known)?))
            }
            (Value::Table(inner), None) if inner.is_empty() => None,
            (_, None) => Some(dotted(&[key])),
            (_, Some(_)) => None,
        }
    })
}

fn reserved_key(base: &Table, settings: &Table) -> Option<String> {
    let is_changed = |path: &&[&str]| at(settings, path).is_some_and(|value| Some(value) != at(base, path));

    if let Some(path) = RESERVED.into_iter().find(is_changed) {
        return Some(dotted(path));
    }

    // The node creates the cgroups of all pods with one driver.
    let (name, _) = handlers(settings).find(|(name, _)| {
        cgroup_driver(settings, name).is_some_and(|driver| Some(driver) != cgroup_driver(base, "runc"))
    })?;

    Some(format!("SystemdCgroup of the handler {name}"))
}

/// The shim of a handler, and the runtime that the shim of runc starts. `None` if the handler names no shim.
fn programs_of(handler: &Value) -> Option<Vec<String>> {
    let text = |value: Option<&Value>| Some(value?.as_str()?.to_owned()).filter(|text| !text.is_empty());
    let shim = shim_of(handler)?;

    // io.containerd.runsc.v1 stands for containerd-shim-runsc-v1.
    let by_type = match shim.rsplitn(3, '.').collect::<Vec<_>>()[..] {
        [version, name, ..] if !shim.starts_with('/') => format!("containerd-shim-{name}-{version}"),
        _ => shim.to_owned(),
    };

    let mut programs = vec![text(handler.get("runtime_path")).unwrap_or(by_type)];

    if shim == RUNC_SHIM {
        programs.extend(text(
            handler
                .get("options")
                .and_then(|options| options.get("BinaryName")),
        ));
    }

    Some(programs)
}

fn shim_of(handler: &Value) -> Option<&str> {
    handler
        .get("runtime_type")?
        .as_str()
        .filter(|shim| !shim.is_empty())
}

fn cgroup_driver<'a>(settings: &'a Table, handler: &str) -> Option<&'a Value> {
    at(
        settings,
        &[
            "plugins",
            CRI,
            "containerd",
            "runtimes",
            handler,
            "options",
            "SystemdCgroup",
        ],
    )
}

fn handlers(settings: &Table) -> impl Iterator<Item = (&str, &Value)> {
    let all = at(settings, &["plugins", CRI, "containerd", "runtimes"]).and_then(Value::as_table);
    all.into_iter()
        .flatten()
        .map(|(name, handler)| (name.as_str(), handler))
}

fn at<'a>(settings: &'a Table, path: &[&str]) -> Option<&'a Value> {
    let (first, rest) = path.split_first()?;
    rest.iter()
        .try_fold(settings.get(*first)?, |value, key| value.get(*key))
}

/// A path as TOML writes it.
fn dotted(path: &[&str]) -> String {
    let quoted = |key: &&str| {
        if key.contains('.') {
            format!("{key:?}")
        } else {
            (*key).to_owned()
        }
    };
    path.iter().map(quoted).collect::<Vec<_>>().join(".")
}

#[cfg(test)]
mod tests;
