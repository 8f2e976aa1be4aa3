#!/bin/sh
# Runs the image of `kontiki dev` with runc, without any privilege and with a read-only root, and uses it from outside.
# $0 is an empty folder, $1 the archive, and $2 the program for the client. The caller makes new namespaces.
set -eu
PATH=$PATH:/usr/sbin:/sbin
mount --make-rprivate /
mount -t proc proc /proc
mount -t tmpfs tmpfs "$0"
cd "$0"
mkdir image rootfs
tar -C image -xf "$1"
runc spec
# The list for Docker leads to the layer and the configuration. The user has no entry in the image.
python3 - <<'END'
import json, subprocess
[image] = json.load(open("image/manifest.json"))
subprocess.run(["tar", "-C", "rootfs", "-xzf", "image/" + image["Layers"][0]], check=True)
config, spec = json.load(open("image/" + image["Config"]))["config"], json.load(open("config.json"))
assert config["User"] == "65532:65532" and config["ExposedPorts"] == {"6443/tcp": {}}, config
assert spec["root"]["readonly"] and spec["process"]["noNewPrivileges"], spec
spec["process"] |= {"terminal": False, "user": {"uid": 12345, "gid": 54321}, "capabilities": {}, "rlimits": []}
spec["process"] |= {"args": config["Entrypoint"] + ["--nodes", "1"], "env": config["Env"]}
spec["mounts"] = [mount for mount in spec["mounts"] if mount["type"] != "cgroup"]
json.dump(spec, open("config.json", "w"))
END
name=kontiki-dev-${0##*/}
container() { runc --root "$0/state" "$@"; }
trap 'container delete --force "$name"; cat log' EXIT
container create --pid-file pid "$name" >log 2>&1
ip link add published type veth peer name inside netns "$(cat pid)"
ip address add 192.0.2.1/30 dev published
ip link set published up
nsenter --net -t "$(cat pid)" sh -c 'ip address add 192.0.2.2/30 dev inside && ip link set inside up'
container start "$name"
grep -q '^CapBnd:.0*$' "/proc/$(cat pid)/status"

# The certificate does not have this address, as it does not have that of a published port.
container exec "$name" kontiki dev kubeconfig --server 192.0.2.2:6443 >admin.yaml
NO_PROXY=192.0.2.2 "$2" dev save outside --kubeconfig admin.yaml
container exec "$name" kontiki dev states | grep outside
container exec "$name" kontiki dev kubeconfig --server "$(printf '0.0.0.0:32768\n[::]:32768\n')" | grep 'https://127.0.0.1:32768'

# The first process of a container ends only on a signal that it handles.
container kill "$name" TERM
while container state "$name" | grep -q running; do sleep 0.1; done
