//! Images from mirrors, from private registries and from archives.

use std::path::Path;
use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use json_tree::{Value, json};
use nodeagent::runtime::ContainerRuntime as _;
use nodeagent::runtime::cri::CriClient;
use nodeagent::{ImageFiles, KubeletConfiguration};

use crate::api::Api;
use crate::image;
use crate::pki::Pki;
use crate::registry::Registry;
use crate::story::{Agent, PODS, eventually, options};

const DEFAULT: &str = "/api/v1/namespaces/default";

/// The endings of archives, and the commands that compress them.
const FORMATS: [(&str, &str); 5] = [
    ("tar", "cat"),
    ("tgz", "gzip"),
    ("tar.zst", "zstd --long=25"),
    ("tar.bz2", "bzip2"),
    ("tar.lz4", "lz4"),
];

struct Site<'a> {
    dir: &'a Path,
    api: Api,
    pki: Pki,
    cri: CriClient,
    /// The mirrors of `public.invalid`. The first one is the mirror of `private`, too.
    first: Registry,
    second: Registry,
    /// It has a private authority, and demands a client certificate.
    private: Registry,
    /// Only the credential provider has its login.
    cloud: Registry,
}

pub async fn run(dir: &Path) {
    let pki = Pki::new();

    let site = Site {
        dir,
        api: Api::new(),
        cri: CriClient::new(&dir.join("containerd.sock").to_string_lossy()),
        first: Registry::start(&["first"], None).await,
        second: Registry::start(&["second"], None).await,
        private: Registry::start(&["node", "pod"], Some(pki.demanding())).await,
        cloud: Registry::start(&["plugin"], None).await,
        pki,
    };

    site.write_registries();
    site.write_provider();
    let archived = site.write_archives();
    let agent = site.agent("elsewhere", "");
    site.archives_are_imported(&archived).await;
    site.ignored_settings_are_reported().await;
    agent.stop().await;

    // The agent imports again what the runtime has lost.
    let lost = site
        .cri
        .image(archived[0].clone())
        .await
        .expect("an answer")
        .expect("an image");

    site.cri.remove_image(lost.id).await.expect("a removal");
    let agent = site.agent("certs.d", "");
    tokio::join!(site.rewrites(), site.private_images(), site.providers());

    for registry in [&site.first, &site.second, &site.private, &site.cloud] {
        assert_eq!(registry.foreign_logins(), [""; 0], "at {}", registry.host);
    }

    agent.stop().await;

    let agent = site.agent(
        "certs.d",
        "imageMinimumGCAge: 0s\nevictionHard: {imagefs.available: 99.99%}",
    );

    site.only_archives_stay(&archived).await;
    agent.stop().await;
}

impl Site<'_> {
    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.dir.join(name), text).expect("a file");
    }

    fn write_registries(&self) {
        let [first, second, private, cloud] =
            [&self.first, &self.second, &self.private, &self.cloud].map(|it| &it.host);

        let login = |user: &str| json!({"username": user, "password": "secret"});

        let file = json!({
            "mirrors": {
                "public.invalid": {
                    "endpoint": [format!("http://{first}"), format!("http://{second}/v2/project")],
                    "rewrite": {"^team/(.*)": "copy/$1"},
                },
                private: {"endpoint": [format!("http://{first}")]},
                cloud: {"endpoint": [format!("http://{cloud}")]},
            },
            "configs": {
                first: {"auth": login("first")},
                second: {"auth": login("second")},
                private: {"auth": login("node"), "tls": {"ca_file": "ca.pem", "cert_file": "me.pem", "key_file": "me.key"}},
            },
        });

        self.write("registries.yaml", &file.to_string());
        let tls = self.pki.server();

        for (name, pem) in [
            ("ca.pem", tls.client_ca_pem),
            ("me.pem", tls.certificate_pem),
            ("me.key", tls.key_pem),
        ] {
            self.write(name, &pem);
        }
    }

    /// The provider answers only if it gets the token and the annotation of the service account.
    fn write_provider(&self) {
        let version = "credentialprovider.kubelet.k8s.io/v1";

        let answer = json!({"apiVersion": version, "kind": "CredentialProviderResponse", "cacheKeyType": "Global",
            "auth": {&self.cloud.host: {"username": "plugin", "password": "secret"}}});

        let script = format!(r#"grep -F '{{"role":"puller"}}' | grep -qF '"a.b.c"' && echo '{answer}'"#);

        let provider = json!({
            "name": "sh", "args": ["-c", script], "apiVersion": version, "matchImages": [self.cloud.host],
            "defaultCacheDuration": "1h",
            "tokenAttributes": {"serviceAccountTokenAudience": "cloud", "cacheType": "ServiceAccount",
                "requireServiceAccount": true, "requiredServiceAccountAnnotationKeys": ["role"]},
        });

        let file = json!({"apiVersion": "kubelet.config.k8s.io/v1", "kind": "CredentialProviderConfig", "providers": [provider]});
        self.write("providers.yaml", &file.to_string());
    }

    /// Returns the names of the images. A format whose program the machine lacks is left out.
    fn write_archives(&self) -> Vec<String> {
        std::fs::create_dir(self.dir.join("archives")).expect("a folder");
        self.write("archives/broken.tar.gz", "no archive");
        let mut names = Vec::new();

        for (layers, (ending, command)) in (1..).zip(FORMATS) {
            let name = format!("docker.io/library/archived:{ending}");
            image::write_files(&self.dir.join("plain.tar"), &name, layers).expect("an image");
            let script = format!("{command} <plain.tar >packed && mv packed archives/image.{ending}");

            match Command::new("sh")
                .args(["-c", &script])
                .current_dir(self.dir)
                .status()
                .expect("sh runs")
                .code()
            {
                Some(0) => names.push(name),
                Some(127) => crate::skip(&format!("{command} for one format of archives")),
                code => panic!("{script}: {code:?}"),
            }
        }

        names
    }

    /// containerd reads the folder `certs.d`.
    fn agent(&self, hosts: &str, settings: &str) -> Agent {
        let mut options = options(&self.pki, self.dir);

        self.write(
            "kubelet.yaml",
            &format!("apiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration\n{settings}"),
        );

        options.kubelet = KubeletConfiguration::read(&self.dir.join("kubelet.yaml"))
            .expect("valid settings")
            .on_shared_disk();

        let files = ImageFiles {
            registries: Some(self.dir.join("registries.yaml")),
            hosts: Some(self.dir.join(hosts)),
            archives: Some(self.dir.join("archives")),
            providers: Some((self.dir.join("providers.yaml"), "/bin".into())),
        };

        options.images = files.apply().expect("valid files");
        Agent::with(&self.api, options)
    }

    /// Runs a pod until its container has ended, or waits for `reason`. Returns the status of the container.
    async fn pod(&self, name: &str, (image, policy): (&str, &str), more: Value, reason: &str) -> Value {
        let mut spec = json!({"nodeName": "node-a", "restartPolicy": "Never", "hostNetwork": true,
            "containers": [{"name": "c", "image": image, "imagePullPolicy": policy}]});

        spec.as_object_mut()
            .expect("an object")
            .extend(more.as_object().cloned().unwrap_or_default());

        self.api
            .put(PODS, json!({"metadata": {"name": name}, "spec": spec}));

        let path = format!("{PODS}/{name}");

        let status = eventually(&self.api, &path, &format!("{name} reaches {reason}"), |pod| {
            let status = &pod["status"]["containerStatuses"][0];
            let mut states = status["state"].as_object()?.values();

            // ErrImagePull lasts a second, and the message of the back-off that follows begins with it.
            states
                .any(|state| state.to_string().contains(reason))
                .then(|| status.clone())
        })
        .await;

        self.api.delete(&path, 0);
        status
    }

    async fn archives_are_imported(&self, names: &[String]) {
        let status = self
            .pod("missing", ("missing:1", "Never"), json!({}), "ErrImageNeverPull")
            .await;

        assert!(
            status.to_string().contains("could not import") && status.to_string().contains("broken.tar.gz"),
            "{status}"
        );

        for name in names {
            assert!(
                self.cri.image(name.clone()).await.expect("an answer").is_some(),
                "{name} is missing"
            );
        }
    }

    async fn ignored_settings_are_reported(&self) {
        self.pod(
            "ignored",
            (&format!("{}/app:1", self.private.host), "Always"),
            json!({}),
            "ErrImagePull",
        )
        .await;

        eventually(&self.api, "", "an event names the setting of containerd", |_| {
            let mut events = self.api.all(&format!("{DEFAULT}/events")).into_iter();

            events.find(|event| {
                event["reason"] == "RegistrySettingsIgnored" && event.to_string().contains("config_path")
            })
        })
        .await;

        assert_eq!(self.first.targets(), [""; 0]);
    }

    async fn rewrites(&self) {
        let name = "public.invalid/team/app:1";

        for mark in ["old", "new"] {
            let digest = format!(
                "public.invalid/team/app@{}",
                self.second.publish("project/copy/app", mark)
            );

            let status = self.pod(mark, (name, "Always"), json!({}), "Completed").await;

            assert_eq!(
                (&status["image"], &status["imageID"]),
                (&json!(name), &json!(digest))
            );

            self.pod(&format!("{mark}-tag"), (name, "Never"), json!({}), "Completed")
                .await;

            self.pod(
                &format!("{mark}-digest"),
                (&digest, "Always"),
                json!({}),
                "Completed",
            )
            .await;
        }

        let targets = self.first.targets();

        assert!(
            targets
                .iter()
                .any(|target| target.starts_with("/v2/copy/app/manifests/1")),
            "{targets:?}"
        );

        assert!(
            !targets.iter().any(|target| target.contains("team/")),
            "{targets:?}"
        );

        let images = format!("{:?}", self.cri.images().await.expect("a list"));
        assert!(!images.contains("kontiki.invalid"), "{images}");

        let status = self
            .pod(
                "absent",
                ("public.invalid/team/absent:1", "Always"),
                json!({}),
                "ErrImagePull",
            )
            .await;

        assert!(
            status
                .to_string()
                .contains(&format!("mirror http://{}/v2/project: ", self.second.host)),
            "{status}"
        );
    }

    async fn private_images(&self) {
        let name = |repository: &str| format!("{}/{repository}:1", self.private.host);
        self.first.publish("mirrored", "mirrored");

        self.pod("mirrored", (&name("mirrored"), "Always"), json!({}), "Completed")
            .await;

        assert!(
            self.first
                .targets()
                .iter()
                .any(|target| target.starts_with("/v2/mirrored/manifests/1?ns=172.30.0.1"))
        );

        self.private.publish("shared", "shared");

        self.pod("shared", (&name("shared"), "Always"), json!({}), "Completed")
            .await;

        self.pod("shared-again", (&name("shared"), "Never"), json!({}), "Completed")
            .await;

        let logins = json!({"auths": {&self.private.host: {"username": "pod", "password": "secret"}}});
        let data = json!({".dockerconfigjson": STANDARD.encode(logins.to_string())});

        let secret =
            json!({"metadata": {"name": "pull"}, "type": "kubernetes.io/dockerconfigjson", "data": data});

        self.api.put(&format!("{DEFAULT}/secrets"), secret);
        self.private.publish("own", "own");

        self.pod(
            "own",
            (&name("own"), "Always"),
            json!({"imagePullSecrets": [{"name": "pull"}]}),
            "Completed",
        )
        .await;

        self.pod("not-own", (&name("own"), "Never"), json!({}), "ErrImageNeverPull")
            .await;
    }

    async fn providers(&self) {
        for (name, annotations) in [
            ("puller", json!({"role": "puller", "other": "x"})),
            ("plain", json!({})),
        ] {
            self.api.put(
                &format!("{DEFAULT}/serviceaccounts"),
                json!({"metadata": {"name": name, "annotations": annotations}}),
            );
        }

        self.cloud.publish("app", "cloud");
        let name = format!("{}/app:1", self.cloud.host);

        for (pod, account, policy, reason) in [
            ("cloud", "puller", "Always", "Completed"),
            ("cloud-again", "puller", "Never", "Completed"),
            ("cloud-other", "plain", "IfNotPresent", "ErrImagePull"),
        ] {
            self.pod(
                pod,
                (&name, policy),
                json!({"serviceAccountName": account}),
                reason,
            )
            .await;
        }
    }

    /// The node is short of disk space.
    async fn only_archives_stay(&self, archived: &[String]) {
        // The condition is set after the node has removed what it can.
        eventually(
            &self.api,
            "/api/v1/nodes/node-a",
            "the node reports pressure",
            |node| (crate::story::condition(node, "DiskPressure") == Some("True")).then_some(()),
        )
        .await;

        let listed = || {
            let mut ctr = Command::new("ctr");

            ctr.arg("-a")
                .arg(self.dir.join("containerd.sock"))
                .args(["-n", "k8s.io", "images", "list", "-q"]);

            String::from_utf8(ctr.output().expect("ctr runs").stdout).expect("a text")
        };

        let is_collected = |names: &String| {
            !["/files:1", "/box:1", "/shared:1"]
                .iter()
                .any(|name| names.contains(name))
        };

        let names = eventually(&self.api, "", "unused images are removed", |_| {
            Some(listed()).filter(is_collected)
        })
        .await;

        assert!(
            archived.iter().all(|name| names.lines().any(|line| line == name)),
            "{names}"
        );
    }
}
