//! What a local cluster shares with its machine: the way to registries and the internet, which is a second machine in this
//! test, and files.

use anyhow::{Context, Result};
use tests::hosts::Hosts;
use tests::local::LocalCluster;

use super::machine::Machine;
use super::page::CommandBlock;

/// Starts the internet. Its registry has one image.
const INTERNET: &str = r#"
sh examples/images/build "$KONTIKI_CACHE/images"
python3 tests/nodes/docs/internet.py "$ADDRESS" "$KONTIKI_CACHE/images/busybox.tar" registry.example >"$HOME/internet.log" 2>&1 &
. tests/scripts/wait.sh
    eventually curl -fsS "http://$ADDRESS/hello"
"#;

/// What a cluster may change on the machine.
const STATE: &str = r#"
state() {
    cat /proc/sys/net/ipv4/ip_forward
    ip -o link | cut -d: -f2
    ip route
    for table in filter nat; do iptables -t $table -S; done
}
"#;

/// The way out, on a machine with Docker's policy for forwarded packets and a name server on its loopback interface
/// only, as systemd has.
const WAY_OUT: [(&str, &str); 6] = [
    (
        "the machine",
        r#"
        rm -f /etc/resolv.conf
        echo 'nameserver 10.0.0.12' >/etc/resolv.conf
        iptables -P FORWARD DROP
        echo 0 >/proc/sys/net/ipv4/ip_forward
        state >"$HOME/before"
        mkdir -p /etc/containerd/certs.d/registry.example
        echo '[host."http://registry.example"]' >/etc/containerd/certs.d/registry.example/hosts.toml
        "#,
    ),
    (
        "an image from a registry",
        r#"
        export KUBECONFIG=$(kontiki local create --offline=false | sed 's/.*=//')
        kubectl create deployment web --image=registry.example/busybox:1 -- httpd -f -p 8080
        kubectl rollout status deployment/web --timeout=60s || { kubectl get events; exit 1; }
        "#,
    ),
    (
        "an image that needs a password",
        r#"
        kubectl create secret docker-registry reader --docker-server=registry.example \
            --docker-username=reader --docker-password=secret
        image=registry.example/private/busybox:1
        kubectl run reader --image=$image --overrides='{"spec": {"imagePullSecrets": [{"name": "reader"}]}}' -- sleep 3600
        kubectl wait --for=condition=Ready pod/reader --timeout=60s || { kubectl get events; exit 1; }
        kubectl run stranger --image=$image -- sleep 3600
        kubectl wait pod/stranger --timeout=60s \
            --for=jsonpath='{.status.containerStatuses[0].state.waiting.reason}'=ErrImagePull
        kubectl delete pod reader stranger --now
        "#,
    ),
    (
        "a pod reaches the internet by name",
        r#"
        for policy in ClusterFirst Default; do
            kubectl patch deployment web -p '{"spec":{"template":{"spec":{"dnsPolicy":"'$policy'"}}}}'
            kubectl rollout status deployment/web --timeout=60s
            kubectl exec deployment/web -- timeout 5 wget -qO- http://registry.example/hello | grep 'from the internet'
        done
        "#,
    ),
    (
        "without a way out",
        r#"
        kontiki local stop
        kontiki local start --offline
        state | diff "$HOME/before" -
        # The pod must run the request, or a failure of kubectl would count as a blocked way.
        request='timeout 2 wget -qO- http://10.0.0.12/hello || echo blocked'
        . tests/scripts/wait.sh
        eventually kubectl exec deployment/web -- true
        [ "$(kubectl exec deployment/web -- sh -c "$request")" = blocked ]
        kontiki local stop
        kontiki local start --offline=false
        kubectl exec deployment/web -- timeout 5 wget -qO- http://10.0.0.12/hello
        "#,
    ),
    (
        "the machine is as before",
        r#"
        kontiki local delete
        state | diff "$HOME/before" -
        "#,
    ),
];

/// Pods that write to the root directory of their node.
const FILES: [(&str, &str); 4] = [
    (
        "a pod writes to its node",
        r#"
        mkdir -p "$HOME/two words, one: folder"
        touch /tmp/of-the-machine
        export KUBECONFIG=$(kontiki local create --image "$KONTIKI_CACHE/images/busybox.tar" \
            --mount "$HOME/two words, one: folder:/data" | sed 's/.*=//')
        kubectl run writer --image=busybox:1.36 --overrides='{"spec": {
            "containers": [{"name": "writer", "image": "busybox:1.36", "command": ["sleep", "3600"],
                "volumeMounts": [{"name": "node", "mountPath": "/node"}]}],
            "volumes": [{"name": "node", "hostPath": {"path": "/"}}]}}'
        kubectl wait --for=condition=Ready pod/writer --timeout=60s
        kubectl exec writer -- sh -c '
            ls /node/tmp/of-the-machine /node/usr/bin/env
            for folder in /node /node/tmp /node/etc /node/root /node/data; do echo text >$folder/written; done
            rm /node/tmp/of-the-machine
            ls -d /node/var/lib/kubelet/pods/*'
        "#,
    ),
    (
        "the machine keeps its files",
        r#"
        ls /tmp/of-the-machine
        for folder in / /tmp /etc /root /var/lib/kubelet /data; do [ ! -e "$folder/written" ]; done
        grep text "$HOME/two words, one: folder/written"
        "#,
    ),
    (
        "images come from standard input and from Docker",
        r#"
        archive=$KONTIKI_CACHE/images/busybox.tar
        mkdir -p "$HOME/bin"
        kontiki local image load - <"$archive"
        # Instead of Docker, which needs its daemon.
        printf '#!/bin/sh\n[ "$*" = "save hello:1" ] || { echo "no such image" >&2; exit 1; }\ncat "%s"\n' "$archive" \
            >"$HOME/bin/docker"
        chmod +x "$HOME/bin/docker"
        export PATH=$HOME/bin:$PATH
        kontiki local image load hello:1
        code=0
        kontiki local image load hello:2 2>"$HOME/why" || code=$?
        cat "$HOME/why"
        [ "$code" = 6 ]
        grep 'docker: no such image' "$HOME/why"
        "#,
    ),
    (
        "mounts are fixed",
        r#"
        code=0
        kontiki local create --mount /srv:/srv || code=$?
        [ "$code" = 7 ]
        kontiki local stop
        kontiki local start
        kubectl exec writer -- cat /node/tmp/written
        kontiki local delete
        rm /tmp/of-the-machine
        "#,
    ),
];

#[test]
fn a_node_has_its_own_files() {
    if let Some(reason) = LocalCluster::unfit().or_else(Hosts::unfit) {
        skipped::report!("files of a local cluster ({reason})");
        return;
    }

    let played = || -> Result<()> {
        let folder = tempfile::tempdir()?;
        let hosts = Hosts::make(1)?;
        let mut machine = Machine::start(&hosts, 0, "server", &folder.path().join("server"))?;

        FILES.into_iter().try_for_each(|(name, script)| {
            machine
                .play(&CommandBlock::new(0, script.to_owned(), "")?)
                .context(name)
        })
    };

    played().unwrap_or_else(|error| panic!("{error:#}"));
}

#[test]
fn a_local_cluster_reaches_registries_and_the_internet() {
    if let Some(reason) = LocalCluster::unfit().or_else(Hosts::unfit) {
        skipped::report!("the way out of a local cluster ({reason})");
        return;
    }

    play().unwrap_or_else(|error| panic!("{error:#}"));
}

fn play() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let hosts = Hosts::make(2)?;
    let mut machine = Machine::start(&hosts, 0, "server", &folder.path().join("server"))?;
    let mut internet = Machine::start(&hosts, 1, "internet", &folder.path().join("internet"))?;

    internet
        .play(&CommandBlock::new(0, INTERNET.to_owned(), "")?)
        .context("starting the internet")?;

    for (name, script) in WAY_OUT {
        let script = format!("{STATE}{script}");
        machine.play(&CommandBlock::new(0, script, "")?).context(name)?;
    }

    Ok(())
}
