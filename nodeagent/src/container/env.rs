//! The environment variables of a container.
//!
//! Upstream: `pkg/kubelet`, `pkg/kubelet/envvars`.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{ConfigMap, Container, EnvVarSource, Pod, Secret, Service};

use super::downward::{self, DownwardValues};
use super::env_file;
use super::expand::{BYTES_MAX, expand};
use crate::model::spec;

/// Bytes of the objects and files that the environment of a container refers to, and of the files that are searched for its
/// variables.
const SOURCE_BYTES_MAX: usize = 64 << 20;
/// Bytes that a variable or a key needs besides its name and its value.
const VARIABLE_BYTES: usize = 64;

/// The objects that the environment refers to, by name. `None` stands for an object that does not exist.
#[derive(Debug, Clone, Default)]
pub struct EnvSources {
    pub config_maps: BTreeMap<String, Option<ConfigMap>>,
    pub secrets: BTreeMap<String, Option<Secret>>,
    /// Content of files, by volume and path.
    pub files: BTreeMap<(String, String), Option<String>>,
}

impl EnvSources {
    /// Fails if the sources are too large to read another one.
    pub fn check_size(&self) -> Result<(), String> {
        let maps = self.config_maps.values().flatten();

        let texts = maps
            .clone()
            .flat_map(|map| map.data.iter().flatten())
            .map(|(key, text)| key.len() + text.len());

        let secrets = self.secrets.values().flatten().map(|secret| &secret.data);

        let binary = maps
            .map(|map| &map.binary_data)
            .chain(secrets)
            .flatten()
            .flatten();

        let values = texts.chain(binary.map(|(key, bytes)| key.len() + bytes.0.len()));
        let sizes = values.chain(self.files.values().flatten().map(String::len));
        check_sources(sizes.map(|bytes| bytes + VARIABLE_BYTES).sum())
    }
}

fn check_sources(bytes: usize) -> Result<(), String> {
    match bytes > SOURCE_BYTES_MAX {
        true => Err(format!(
            "the sources of the environment exceed {} MiB",
            SOURCE_BYTES_MAX >> 20
        )),
        false => Ok(()),
    }
}

/// Names of the objects that a container's environment refers to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EnvReferences {
    pub config_maps: std::collections::BTreeSet<String>,
    pub secrets: std::collections::BTreeSet<String>,
    /// Files, as volume and path.
    pub files: std::collections::BTreeSet<(String, String)>,
}

/// Returns the objects that [`environment`] will look up.
pub fn references(container: &Container) -> EnvReferences {
    let mut found = EnvReferences::default();

    for source in container.env_from.iter().flatten() {
        found
            .config_maps
            .extend(source.config_map_ref.as_ref().map(|source| source.name.clone()));

        found
            .secrets
            .extend(source.secret_ref.as_ref().map(|source| source.name.clone()));
    }

    for source in container
        .env
        .iter()
        .flatten()
        .filter_map(|var| var.value_from.as_ref())
    {
        found.config_maps.extend(
            source
                .config_map_key_ref
                .as_ref()
                .map(|source| source.name.clone()),
        );

        found
            .secrets
            .extend(source.secret_key_ref.as_ref().map(|source| source.name.clone()));

        let file = source.file_key_ref.as_ref();

        found
            .files
            .extend(file.map(|file| (file.volume_name.clone(), file.path.clone())));
    }

    found
}

/// Variables in the order in which they first appear. A later definition replaces the value.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct ContainerEnv {
    variables: Vec<(String, String)>,
    positions: BTreeMap<String, usize>,
    /// The size of all definitions in the specification, also of replaced ones.
    bytes: usize,
}

impl ContainerEnv {
    fn set(&mut self, name: &str, value: String) -> Result<(), String> {
        self.bytes += name.len() + value.len() + VARIABLE_BYTES;

        if self.bytes > BYTES_MAX {
            return Err(too_large(name));
        }

        match self.positions.get(name) {
            Some(position) => self.variables[*position].1 = value,
            None => self.push(name.to_owned(), value),
        }

        Ok(())
    }

    fn push(&mut self, name: String, value: String) {
        self.positions.insert(name.clone(), self.variables.len());
        self.variables.push((name, value));
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.positions
            .get(name)
            .map(|position| self.variables[*position].1.as_str())
    }

    pub fn iter(&self) -> impl Iterator<Item = &(String, String)> {
        self.variables.iter()
    }
}

fn too_large(name: &str) -> String {
    format!(
        "the environment exceeds {} MiB at the variable {name:.100}",
        BYTES_MAX >> 20
    )
}

/// Returns the environment, or an error that names the missing object or key.
pub fn environment(
    pod: &Pod,
    container: &Container,
    downward_values: &DownwardValues,
    sources: &EnvSources,
    services: &[&Service],
) -> Result<ContainerEnv, String> {
    let service_env = service_environment(pod, services);
    let mut env = ContainerEnv::default();

    let files = container
        .env
        .iter()
        .flatten()
        .filter_map(|var| var.value_from.as_ref()?.file_key_ref.as_ref());

    let texts = files.filter_map(|file| {
        sources
            .files
            .get(&(file.volume_name.clone(), file.path.clone()))?
            .as_ref()
    });

    check_sources(texts.map(String::len).sum())?;
    add_env_from(container, sources, &mut env)?;

    for var in container.env.iter().flatten() {
        let value = match &var.value_from {
            None => {
                let lookup = |name: &str| {
                    env.get(name)
                        .map(str::to_owned)
                        .or_else(|| service_env.get(name).cloned())
                };

                let value = expand(var.value.as_deref().unwrap_or_default(), BYTES_MAX, lookup);
                Some(value.ok_or_else(|| too_large(&var.name))?)
            }
            Some(source) => from_source(pod, container, downward_values, sources, source)?,
        };

        if let Some(value) = value {
            env.set(&var.name, value)?;
        }
    }

    for (name, value) in service_env {
        if env.get(&name).is_none() {
            env.push(name, value);
        }
    }

    Ok(env)
}

fn add_env_from(container: &Container, sources: &EnvSources, env: &mut ContainerEnv) -> Result<(), String> {
    for source in container.env_from.iter().flatten() {
        let prefix = source.prefix.as_deref().unwrap_or_default();
        let mut pairs = Vec::new();

        if let Some(reference) = &source.config_map_ref {
            match config_map(sources, &reference.name) {
                Some(map) => pairs.extend(map.data.clone().unwrap_or_default()),
                None if reference.optional == Some(true) => {}
                None => return Err(format!("configmap {:?} not found", reference.name)),
            }
        }

        if let Some(reference) = &source.secret_ref {
            match secret(sources, &reference.name) {
                Some(secret) => pairs.extend(texts(secret)),
                None if reference.optional == Some(true) => {}
                None => return Err(format!("secret {:?} not found", reference.name)),
            }
        }

        for (key, value) in pairs {
            let name = format!("{prefix}{key}");

            if is_name(&name) {
                env.set(&name, value)?;
            }
        }
    }

    Ok(())
}

/// Whether the name is valid: printable ASCII without `=`, as the API server requires for names in `env`.
fn is_name(name: &str) -> bool {
    !name.is_empty()
        && name
            .bytes()
            .all(|byte| (0x20..0x7f).contains(&byte) && byte != b'=')
}

fn config_map<'a>(sources: &'a EnvSources, name: &str) -> Option<&'a ConfigMap> {
    sources.config_maps.get(name).and_then(Option::as_ref)
}

fn secret<'a>(sources: &'a EnvSources, name: &str) -> Option<&'a Secret> {
    sources.secrets.get(name).and_then(Option::as_ref)
}

fn texts(secret: &Secret) -> impl Iterator<Item = (String, String)> + '_ {
    let data = secret.data.iter().flatten();
    data.map(|(key, value)| (key.clone(), String::from_utf8_lossy(&value.0).into_owned()))
}

/// Returns the value of a reference; `None` if it is optional and its target does not exist.
fn from_source(
    pod: &Pod,
    container: &Container,
    downward_values: &DownwardValues,
    sources: &EnvSources,
    source: &EnvVarSource,
) -> Result<Option<String>, String> {
    if let Some(reference) = &source.field_ref {
        return downward::field(pod, downward_values, &reference.field_path).map(Some);
    }

    if let Some(reference) = &source.resource_field_ref {
        return downward::resource(pod, Some(container), downward_values, reference).map(Some);
    }

    let namespace = spec::namespace(pod);

    if let Some(reference) = &source.config_map_key_ref {
        let map = config_map(sources, &reference.name);

        let value = map
            .and_then(|map| map.data.as_ref()?.get(&reference.key))
            .cloned();

        let missing = match map {
            Some(_) => {
                format!(
                    "couldn't find key {} in ConfigMap {namespace}/{}",
                    reference.key, reference.name
                )
            }
            None => format!("configmap {:?} not found", reference.name),
        };

        return optional(value, reference.optional, missing);
    }

    if let Some(reference) = &source.secret_key_ref {
        let secret = secret(sources, &reference.name);
        let value = secret.and_then(|secret| secret.data.as_ref()?.get(&reference.key));
        let value = value.map(|value| String::from_utf8_lossy(&value.0).into_owned());

        let missing = match secret {
            Some(_) => {
                format!(
                    "couldn't find key {} in Secret {namespace}/{}",
                    reference.key, reference.name
                )
            }
            None => format!("secret {:?} not found", reference.name),
        };

        return optional(value, reference.optional, missing);
    }

    if let Some(reference) = &source.file_key_ref {
        let file = sources
            .files
            .get(&(reference.volume_name.clone(), reference.path.clone()));

        let origin = format!("file {:?} of volume {:?}", reference.path, reference.volume_name);

        let Some(text) = file.and_then(Option::as_ref) else {
            return optional(None, reference.optional, format!("{origin} not found"));
        };

        let value = env_file::value(text, &reference.key)
            .map_err(|problem| format!("couldn't parse env file: {origin}, {problem}"))?;

        let missing = format!(
            "environment variable key {:?} is missing or empty in {origin}",
            reference.key
        );

        return optional(value, reference.optional, missing);
    }

    Err("unsupported source of an environment variable".into())
}

fn optional(
    value: Option<String>,
    optional: Option<bool>,
    missing: String,
) -> Result<Option<String>, String> {
    match (value, optional) {
        (Some(value), _) => Ok(Some(value)),
        (None, Some(true)) => Ok(None),
        (None, _) => Err(missing),
    }
}

/// Returns the variables for the Services of the pod's namespace, and always those for `default/kubernetes`.
pub fn service_environment(pod: &Pod, services: &[&Service]) -> BTreeMap<String, String> {
    let links = spec::spec(pod).enable_service_links.unwrap_or(true);
    let own = spec::namespace(pod);
    let mut chosen = BTreeMap::<&str, &Service>::new();

    for &service in services.iter().filter(|service| cluster_ip(service).is_some()) {
        let name = service.metadata.name.as_deref().unwrap_or_default();

        match service.metadata.namespace.as_deref() {
            Some(namespace) if namespace == own && links => {
                chosen.insert(name, service);
            }
            Some("default") if name == "kubernetes" => {
                chosen.entry(name).or_insert(service);
            }
            _ => {}
        }
    }

    chosen
        .into_iter()
        .flat_map(|(name, service)| service_variables(name, service))
        .collect()
}

fn cluster_ip(service: &Service) -> Option<&str> {
    let ip = service.spec.as_ref()?.cluster_ip.as_deref()?;
    (!ip.is_empty() && ip != "None").then_some(ip)
}

fn service_variables(name: &str, service: &Service) -> Vec<(String, String)> {
    let Some(ip) = cluster_ip(service) else {
        return Vec::new();
    };

    let ports = service
        .spec
        .as_ref()
        .and_then(|spec| spec.ports.as_deref())
        .unwrap_or_default();

    let prefix = variable_name(name);

    let host = if ip.contains(':') {
        format!("[{ip}]")
    } else {
        ip.to_owned()
    };

    let mut variables = vec![(format!("{prefix}_SERVICE_HOST"), ip.to_owned())];

    for (index, port) in ports.iter().enumerate() {
        let number = port.port;

        if index == 0 {
            variables.push((format!("{prefix}_SERVICE_PORT"), number.to_string()));
        }

        if let Some(name) = port.name.as_deref().filter(|name| !name.is_empty()) {
            variables.push((
                format!("{prefix}_SERVICE_PORT_{}", variable_name(name)),
                number.to_string(),
            ));
        }

        let protocol = port.protocol.as_deref().unwrap_or("TCP");
        let lower = protocol.to_lowercase();
        let url = format!("{lower}://{host}:{number}");
        let link = format!("{prefix}_PORT_{number}_{}", protocol.to_uppercase());

        if index == 0 {
            variables.push((format!("{prefix}_PORT"), url.clone()));
        }

        variables.extend([
            (link.clone(), url),
            (format!("{link}_PROTO"), lower),
            (format!("{link}_PORT"), number.to_string()),
            (format!("{link}_ADDR"), ip.to_owned()),
        ]);
    }

    variables
}

fn variable_name(name: &str) -> String {
    name.to_uppercase().replace('-', "_")
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;

    fn of<T: serde::de::DeserializeOwned>(value: json_tree::Value) -> T {
        json_tree::from_value(value).expect("a valid object")
    }

    fn pod(container: json_tree::Value) -> Pod {
        of(json!({
            "metadata": {"name": "web", "namespace": "shop", "uid": "u1", "labels": {"app": "web", "b": "x\"y"}},
            "spec": {"nodeName": "n1", "serviceAccountName": "robot", "containers": [container]}
        }))
    }

    fn sources() -> EnvSources {
        let map = of(json!({"metadata": {"name": "settings"}, "data": {"color": "blue", "bad=name": "x"}}));
        let secret = of(json!({"metadata": {"name": "keys"}, "data": {"token": "czNjcjN0"}}));

        EnvSources {
            config_maps: [("settings".into(), Some(map)), ("gone".into(), None)].into(),
            secrets: [("keys".into(), Some(secret))].into(),
            files: [
                (("work".into(), "env".into()), Some("A='1'\nB=".into())),
                (("work".into(), "gone".into()), None),
            ]
            .into(),
        }
    }

    /// Compares the environment without Service variables, one `NAME=value` per line, or the error.
    fn check(container: json_tree::Value, expected: &str) {
        let pod = pod(container);

        let downward_values = DownwardValues {
            host_ips: vec!["172.30.0.1".into()],
            pod_ips: vec!["10.244.1.2".into(), "fd00::2".into()],
            allocatable_cpu: 2000,
            allocatable_memory: 1 << 30,
            allocatable_disk: 0,
        };

        let container = &spec::main_containers(&pod)[0];

        let text = match environment(&pod, container, &downward_values, &sources(), &[]) {
            Ok(env) => env
                .iter()
                .map(|(name, value)| format!("{name}={value}"))
                .collect::<Vec<_>>()
                .join("\n"),
            Err(error) => format!("error: {error}"),
        };

        assert_eq!(text, expected);
    }

    #[test]
    fn values_can_refer_to_earlier_variables() {
        check(
            json!({"name": "c", "env": [
                {"name": "A", "value": "1"}, {"name": "B", "value": "$(A)$(C)"}, {"name": "C", "value": "3"},
                {"name": "A", "value": "$(A)1"}]}),
            "A=11\nB=1$(C)\nC=3",
        );
    }

    #[test]
    fn all_keys_of_a_config_map_and_one_of_a_secret() {
        check(
            json!({"name": "c", "envFrom": [{"prefix": "P_", "configMapRef": {"name": "settings"}}],
                "env": [{"name": "T", "valueFrom": {"secretKeyRef": {"name": "keys", "key": "token"}}}]}),
            "P_color=blue\nT=s3cr3t",
        );
    }

    #[test]
    fn errors_name_the_missing_object_or_key() {
        let reference = |kind: &str, name: &str, key: &str, optional: bool| json!({"name": "c", "env": [{"name": "X", "valueFrom": {kind: {"name": name, "key": key, "optional": optional}}}]});

        check(
            reference("configMapKeyRef", "gone", "a", false),
            "error: configmap \"gone\" not found",
        );

        check(
            reference("configMapKeyRef", "settings", "a", false),
            "error: couldn't find key a in ConfigMap shop/settings",
        );

        check(
            reference("secretKeyRef", "keys", "a", false),
            "error: couldn't find key a in Secret shop/keys",
        );

        check(reference("secretKeyRef", "keys", "a", true), "");
    }

    #[test]
    fn variables_from_files() {
        let check = |path: &str, key: &str, optional: bool, expected: &str| {
            let reference = json!({"volumeName": "work", "path": path, "key": key, "optional": optional});

            check(
                json!({"name": "c", "env": [{"name": "X", "valueFrom": {"fileKeyRef": reference}}]}),
                expected,
            );
        };

        check("env", "A", false, "X=1");
        check("gone", "A", true, "");

        check(
            "gone",
            "A",
            false,
            "error: file \"gone\" of volume \"work\" not found",
        );

        let problem = "line 2: the value must be in single quotes";
        let expected = format!("error: couldn't parse env file: file \"env\" of volume \"work\", {problem}");
        check("env", "C", true, &expected);
    }

    #[test]
    fn fields_and_resources_of_the_pod() {
        let field =
            |name: &str, path: &str| json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}});

        let amount = |name: &str, resource: &str, divisor: &str| json!({"name": name, "valueFrom": {"resourceFieldRef": {"resource": resource, "divisor": divisor}}});

        check(
            json!({"name": "c", "resources": {"limits": {"memory": "64Mi"}}, "env": [
                field("NAME", "metadata.name"), field("NODE", "spec.nodeName"), field("IP", "status.podIP"),
                field("IPS", "status.podIPs"), field("APP", "metadata.labels['app']"),
                field("SA", "spec.serviceAccountName"), amount("MEM", "limits.memory", "1Mi"),
                amount("CPU", "limits.cpu", "0"), amount("REQ", "requests.cpu", "1m")]}),
            "NAME=web\nNODE=n1\nIP=10.244.1.2\nIPS=10.244.1.2,fd00::2\nAPP=web\nSA=robot\nMEM=64\nCPU=2\nREQ=0",
        );
    }

    #[test]
    fn variables_of_services() {
        let service = |namespace: &str, name: &str, ip: &str| -> Service {
            of(json!({"metadata": {"name": name, "namespace": namespace},
                "spec": {"clusterIP": ip, "ports": [{"name": "http", "port": 80, "protocol": "TCP"}]}}))
        };

        let services = [
            service("shop", "my-db", "10.96.0.5"),
            service("shop", "headless", "None"),
            service("other", "db", "10.96.0.6"),
            service("default", "kubernetes", "10.96.0.1"),
        ];

        let text: Vec<String> = service_environment(&pod(json!({"name": "c"})), &services.each_ref())
            .into_iter()
            .filter(|(name, _)| name.starts_with("MY") || name == "KUBERNETES_SERVICE_HOST")
            .map(|(name, value)| format!("{name}={value}"))
            .collect();

        assert_eq!(
            text,
            [
                "KUBERNETES_SERVICE_HOST=10.96.0.1",
                "MY_DB_PORT=tcp://10.96.0.5:80",
                "MY_DB_PORT_80_TCP=tcp://10.96.0.5:80",
                "MY_DB_PORT_80_TCP_ADDR=10.96.0.5",
                "MY_DB_PORT_80_TCP_PORT=80",
                "MY_DB_PORT_80_TCP_PROTO=tcp",
                "MY_DB_SERVICE_HOST=10.96.0.5",
                "MY_DB_SERVICE_PORT=80",
                "MY_DB_SERVICE_PORT_HTTP=80",
            ]
        );
    }

    #[test]
    fn a_small_specification_cannot_make_a_large_environment() {
        let doubled =
            (0..60).map(|at| json!({"name": format!("V{}", at + 1), "value": format!("$(V{at})$(V{at})")}));

        check(
            json!({"name": "c", "env": doubled.collect::<Vec<_>>()}),
            "error: the environment exceeds 16 MiB at the variable V21",
        );

        let large: ConfigMap = of(json!({"metadata": {}, "data": {"k": "x".repeat(1 << 20)}}));

        let mut sources = EnvSources {
            config_maps: [("m".into(), Some(large.clone()))].into(),
            ..EnvSources::default()
        };

        let repeated = |count| {
            let from =
                (0..count).map(|at| json!({"prefix": format!("P{at}"), "configMapRef": {"name": "m"}}));

            let pod = pod(json!({"name": "c", "envFrom": from.collect::<Vec<_>>()}));

            environment(
                &pod,
                &spec::main_containers(&pod)[0],
                &DownwardValues::default(),
                &sources,
                &[],
            )
            .is_ok()
        };

        assert_eq!([repeated(15), repeated(10_000)], [true, false]);
        assert_eq!(sources.check_size(), Ok(()));

        sources
            .config_maps
            .extend((0..64).map(|at| (at.to_string(), Some(large.clone()))));

        assert_eq!(
            sources.check_size(),
            Err("the sources of the environment exceed 64 MiB".into())
        );
    }
}
