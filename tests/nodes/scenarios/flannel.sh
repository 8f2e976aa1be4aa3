#!/bin/bash
# The published manifest of flannel on a cluster without the built-in network. The folder PROJECTS/flannel has the manifest
# kube-flannel.yml, and the static programs flanneld and flannel, the CNI plugin. The images get iptables from this machine.

published=$PROJECTS/flannel
install -D "$published/flanneld" daemon/opt/bin/flanneld
install -D "$published/flannel" plugin/flannel
for image in daemon plugin; do
    install -D /bin/busybox "$image/bin/cp"
    mkdir -p "$image/usr/sbin"
done
iptables=$(PATH=$PATH:/usr/sbin command -v iptables)
for program in iptables iptables-restore; do cp -L "$iptables" "daemon/usr/sbin/$program"; done
cp -RL --parents -t daemon /usr/lib/*/xtables
ldd "$iptables" /usr/lib/*/xtables/* | grep -o '[[:space:]]/[^ ]*' | xargs -n 1 | sort -u | xargs cp -L --parents -t daemon /etc/ld.so.cache
for image in daemon:flannel plugin:flannel-cni-plugin; do
    reference=$(grep -m 1 -o "[^ ]*/${image#*:}:.*" "$published/kube-flannel.yml")
    python3 "$REPOSITORY/examples/images/mkimage.py" image.tar "$reference" "${image%:*}"
    cluster image load image.tar
done

# flannel uses the device of the default route, which here ends at the switch.
for host in server-0 agent-0; do on "$host" ip route add default via 172.30.0.254; done
kubectl apply -f "$published/kube-flannel.yml" >/dev/null
shows 'True True' field nodes '.items[*].status.conditions[?(@.type=="Ready")].status'
shows '*default*' kubectl get serviceaccounts
site near agent-0
site far server-0
ask() { kubectl exec "$1" -- timeout 2 wget -qO- "$2.default.svc.cluster.local${3:-}"; }
for pair in 'near far' 'far near' 'near near'; do shows "${pair#* }" ask "${pair% *}" "${pair#* }"; done
shows "*REMOTE_ADDR=?::ffff:$(field pod/near .status.podIP)?*" ask near far /cgi-bin/env
shows '*dev flannel.1*' on agent-0 ip route get "$(field pod/far .status.podIP)"

# A node port leads through flannel's tunnel, and the network outlives a crash of Kontiki.
change service/far '{type: NodePort}'
shows 'far' fetch "172.30.0.101:$(field service/far '.spec.ports[0].nodePort')"
crash agent-0
shows 'far' ask near far
shows '0 0' kubectl get pods -n kube-flannel -o 'jsonpath={.items[*].status.containerStatuses[0].restartCount}'
