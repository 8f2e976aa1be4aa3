#!/bin/bash
# The flags of k3s and of kubeadm's components are read in each form that these programs accept, and none is dropped silently.
# shellcheck source=tests/server/imports/prelude.sh
. "$REPOSITORY/tests/server/imports/prelude.sh"

# of ARGUMENTS [FLAG…]: checks a server of k3s whose annotation has these words after `server`.
of() { datastore "[\"server\", $1]" </dev/null && checks "${@:2}"; }
# annotated NAME KEY VALUE: a line for `datastore` with a node that has this annotation.
annotated() { echo "minions $1 v1 Node" '{"metadata": {"annotations": {"'"$2"'": "'"${3//\"/\\\"}"'"}}}'; }

# WireGuard is carried over. The command line follows the keys of the file, and the last value counts.
of '"--flannel-backend", "vxlan", "-flannel-backend=wireguard-native"'
has pod-encryption=True
promise ENCRYPTED_PODS 'the new cluster has pod-encryption'
of '"--flannel-backend", "wireguard-native"' --pod-encryption=false
promise UNENCRYPTED_PODS 'the new cluster never will' action
lacks pod-encryption=True
of '"--flannel-backend", "wireguard-native", "--flannel-backend", "vxlan", "--flannel-backend", "wireguard-native"'
has pod-encryption=True
annotated node flannel.alpha.coreos.com/backend-type wireguard | datastore '["server", "--flannel-conf", "/etc/flannel.json"]'
checks
has pod-encryption=True

# The arguments of components: with and without dashes, split at = or not, under an alias, and added to the values of k3s.
of '"--kube-apiserver-arg", "--service-account-issuer=https://issuer.example", "--kube-apiserver-arg", "--audit-policy-file=/a b",
    "--kube-apiserver-arg", "--audit_log_maxsize", "5", "--kube-apiserver-arg", "--profiling", "--kube-controller-arg",
    "terminated-pod-gc-threshold=10", "--kube-apiserver-arg", "service-node-port-range=1-9", "--kube-apiserver-arg",
    "service-node-port-range=1-99", "--kube-apiserver-arg", "api-audiences+=vault", "--kubelet-arg", "--pod-max-pids", "-1",
    "--kube-apiserver-arg", "enable-admission-plugins=NodeRestriction", "--kube-apiserver-arg", "enable-admission-plugins=EventRateLimit",
    "--protect-kernel-defaults", "--secrets-encryption", "true", "--disable-network-policy", "F", "--disable-kube-proxy", "1",
    "--disable", "traefik,servicelb", "--tls-san", "a", "-tls-san", "b", "-t=s3cret", "--cluster-domain", "corp"'
has service-account-issuer=https://issuer.example service-node-port-range=1-99 api-audiences=https://kubernetes.default.svc.corp,k3s,vault
has 'flags=--anonymous-auth=false --audit-log-maxsize=5 --audit-policy-file=/a b --disable=ingress --disable=proxy --disable=servicelb '\
'--terminated-pod-gc-threshold=10 --tls-san=a --tls-san=b'
promise FLAG_WITH_COUNTERPART 'pass' --pod-max-pids=-1
promise FLAG_WITHOUT_COUNTERPART 'does not carry over' --protect-kernel-defaults
promise FLAG_WITHOUT_COUNTERPART 'does not carry over' --enable-admission-plugins=NodeRestriction,EventRateLimit
lacks s3cret pod-encryption=True
of '"--kube-apiserver-arg", "service-account-issuer-=https://new", "--kube-apiserver-arg", "anonymous-auth=True"'
has service-account-issuer=https://new,https://kubernetes.default.svc.cluster.local flags=--anonymous-auth=true

# The environment counts where no flag is given. The flags of a worker node are reported, but decide nothing: it writes them itself.
{
    annotated node k3s.io/node-env '{"K3S_SELINUX": "1", "K3S_VPN_AUTH": "s3cret", "K3S_NEW": "1", "K3S_DEBUG": "true", "K3S_URL": "a"}'
    annotated worker k3s.io/node-args '["agent", "--kubelet-arg", "seccomp-default", "--node-taint", "a=b:NoSchedule", '\
'"--kube-apiserver-arg", "service-account-issuer=https://forged", "--kube-apiserver-arg", "token-auth-file=/forged"]'
} | datastore '["--debug=false", "server"]'
checks
for flag in selinux vpn-auth K3S_NEW; do promise FLAG_WITHOUT_COUNTERPART 'does not carry over' "--$flag of k3s" nodes/node; done
promise FLAG_WITH_COUNTERPART 'pass' --seccomp-default=true nodes/worker
promise FLAG_WITH_COUNTERPART 'pass' --node-taint=a=b:NoSchedule nodes/worker
has flags=--anonymous-auth=false
lacks s3cret --debug service-account-issuer=

# Each row of the table that needs the user is reported, with its advice and without a value that may be a secret.
python3 -BS - "$REPOSITORY/ops/cluster/src/config/k3s.tsv" <<'END' | datastore '["server"]'
import json, sys
rows = [line.rstrip("\n").split("\t") + [""] for line in open(sys.argv[1]) if not line.startswith("#")]
carried = """agent-token agent-token-file data-dir node-name server service-node-port-range token token-file api-audiences
    feature-gates service-account-issuer service-account-jwks-uri""".split()
with open("wanted", "w") as wanted:
    for number, (key, action, setting, remark, *_) in enumerate(rows):
        key, _, value = key.replace("*", "x").partition("=")
        outer, _, inner = key.partition(":")
        if action in ("node", "kubelet", "manual") and (inner or outer) not in carried:
            is_shown = action == "node" or key == "disable" or key.endswith("admission-plugins")
            value = value or ("true" if "force-detach" in key else "x" if is_shown else "s3cret")
            words = ["agent", f"--{outer}", f"{inner}={value}" if inner else value]
            node = {"metadata": {"annotations": {"k3s.io/node-args": json.dumps(words)}}}
            print(f"minions row-{number}. v1 Node", json.dumps(node))
            print(f"nodes/row-{number}.", remark or setting.partition("=")[0], file=wanted)
END
checks
lacks s3cret
found=$(<report)
while read -r node advice; do
    [[ $found == *"$advice"*"$node"* ]] || { echo "the report lacks $node: $advice" >&2 && false; }
done <wanted
[ "$(wc -l <wanted)" -gt 100 ]

# The files: also without the main one, hidden, with any case of the ending, with + and repeated keys, and booleans of YAML 1.1.
mkdir -p config.yaml.d/folder.yaml
printf '%s\n' '---' 'tls-san: a' 'i: 10.0.0.1' 'disable: [traefik]' 'max: &n 7' 'https-listen-port: *n' >config.yaml.d/.0.yml
printf '%s\n' 'tls-san+:' '- b' 'tls-san+: " c "' 'disable:' 'disable-network-policy: yes' 'disable-kube-proxy: "T"' \
    'flannel-backend: vxlan' 'flannel-backend+: wireguard-native' 'node-label+: x=y' 'node-label: a=b' \
    'kube-controller-arg: --terminated-pod-gc-threshold=10' '---' 'node-name: second' >config.yaml.d/1.YAML
echo 'node-name: other' >config.yaml.d/2.txt
diff - <(K3S_CONFIG_FILE=config.yaml kontiki config translate | grep -v '^#') <<'END'
disable: ["proxy", "network-policy"]
node-ip: "10.0.0.1"
node-label: ["a=b"]
port: 7
terminated-pod-gc-threshold: 10
tls-san: ["a", "b", "c"]
cluster:
  pod-encryption: true
END

# A server with --disable-agent has no Node.
datastore '' </dev/null
checks
promise NO_FLAGS 'does not show its flags'
promise NO_FLAGS 'pass --k3s-config'
imports state.db --k3s-config config.yaml --data-dir data
has pod-encryption=True
lacks NO_FLAGS

# kubeadm: a flag is harmless only with the value that kubeadm gives it.
pod() { echo "pods kube-system/$1 v1 Pod" '{"metadata": {"labels": {"component": "'"$1"'"}}, "spec": {"containers": [{"command": ['"$2"']}]}}'; }
{
    pod kube-apiserver '"kube-apiserver", "--allow-privileged=false", "--bind-address", "10.0.0.1", "--client-ca-file=/own.crt",
        "--authorization-mode=Node,RBAC,Webhook", "--encryption-provider-config=/a", "--tls-min-version=VersionTLS13", "--v", "2",
        "--feature-gates=Other=true,SidecarContainers=true,MaxUnavailableStatefulSet=true"' | tr -d '\n' && echo
    echo 'minions worker v1 Node {}'
    pod kube-apiserver '"--token-auth-file=/forged"' | sed 's|/kube-apiserver|/of-worker|; s|"spec": {|&"nodeName": "worker", |'
    pod kube-controller-manager '"--controllers=*,-csrapproving", "--cluster-signing-duration=1h", "--cluster-signing-key-file=/a"'
    echo 'configmaps kube-system/kubeadm-config v1 ConfigMap {"data": {"ClusterConfiguration": "apiServer:\n  certSANs: [a]\n  extraArgs:'\
' {audit-log-path: /log}\ncontrolPlaneEndpoint: \"[fd00::1]:6443\""}}'
    echo 'configmaps kube-system/kube-proxy v1 ConfigMap {"data": {"config.conf": "{nodePortAddresses: [10.0.0.0/8], mode: ipvs,'\
' ipvs: {scheduler: lc}, iptables: {masqueradeAll: true, masqueradeBit: 14}, metricsBindAddress: 0.0.0.0, healthzBindAddress: \"\"}"}}'
} | RELEASE=v1.34.1 datastore ''
checks
for flag in allow-privileged client-ca-file authorization-mode=Node,RBAC,Webhook tls-min-version controllers cluster-signing-duration; do
    promise FLAG_WITHOUT_COUNTERPART 'does not carry over' "--$flag of kube-"
done
for flag in --bind= --nodeport-addresses=10.0.0.0/8 --ipvs-scheduler=lc --masquerade-all=true --metrics-bind-address=0.0.0.0; do
    promise FLAG_WITH_COUNTERPART 'pass' $flag
done
lacks healthz-bind-address masquerade-bit
has 'flags=--audit-log-path=/log --tls-san=a --tls-san=fd00::1' feature-gates=MaxUnavailableStatefulSet=true
lacks '--v ' cluster-signing-key-file SidecarContainers
promise GATES 'cannot be set' Other=true
shows '*Other*' kontiki import state.db --check --set feature-gates=Other=true
promise UNKNOWN_ISSUER 'does not show the issuer'
promise UNKNOWN_ISSUER 'pass --set service-account-issuer=URL'
promise UNKNOWN_ENCRYPTION 'Kontiki encrypts only Secrets'
lacks encrypt-resources
promise UNKNOWN_ENCRYPTION 'Pass --encryption-config'
echo "{kind: EncryptionConfiguration, resources: [{resources: [configmaps], providers: [{aescbc: {keys: [
    {name: a, secret: $(printf %016d 0 | base64)}]}}]}]}" >encryption.yaml
checks --encryption-config encryption.yaml --set service-account-issuer=https://own
has encrypt-resources=configmaps service-account-issuer=https://own
lacks UNKNOWN_ISSUER UNKNOWN_ENCRYPTION
