#!/bin/bash
# `kontiki image` as a user without root and with few permissions, on a server and agent-0. Another script sources this one, so
# that it needs no cluster of its own. tests/nodes/docs/stories/no-registry.md uses the real Docker and Podman.

work=$(mktemp -d)
trap 'finish; rm -rf "$work"' EXIT
chmod 1777 "$work"
kubectl create namespace shop >/dev/null
"$KONTIKI" kubeconfig create developer --role edit --namespace shop >"$work/kubeconfig" 2>/dev/null
# The program is opened first, because the user may have no access to its folder.
image() {
    KUBECONFIG=$work/kubeconfig TMPDIR=$work setpriv --reuid 65534 --regid 65534 --clear-groups /dev/fd/3 image "$@" 3<"$KONTIKI"
}
# build TEXT [OPTION…]: writes the image site:1 with a large and a small layer.
build() {
    echo "$1" >top/text
    python3 "$REPOSITORY/examples/images/mkimage.py" "$work/site.tar" site:1 base top --level 0 --cmd /busybox,cat,/text "${@:2}" >/dev/null
}
# prints TEXT: the image that the name has now prints this text.
prints() {
    kubectl run "$1" --namespace shop --image site:1 --restart Never >/dev/null
    shows "$1" kubectl logs --namespace shop "$1"
}
mkdir base top
cp /bin/busybox base/

build first
shows '*kubectl create namespace missing*' ends 6 "$KONTIKI" image push --namespace missing "$work/site.tar"
shows '*"developer" cannot create*' ends 8 image push "$work/site.tar"
kubectl create rolebinding pusher --clusterrole kontiki:image-pusher --user developer --namespace shop >/dev/null
eventually image list
image push -q "$work/site.tar" | tee summary | grep -F '2 of 2 layers' >/dev/null
grep 'kept on' summary | grep agent-0 | grep server-0 >/dev/null
prints first
shows '*cannot create*' ends 8 image push --all-namespaces "$work/site.tar"

# The same tag with another layer, compressed, from standard input.
build second
gzip -1 <"$work/site.tar" | image push -q -o json - | python3 -c 'import json, sys
[image] = json.load(sys.stdin)["items"]
assert (image["name"], image["namespace"], image["pushedBy"]) == ("docker.io/library/site:1", "shop", "developer"), image
assert (image["layers"], len(image["sentLayers"])) == (2, 1) and image["sentBytes"] < image["size"] / 10, image'
prints second
shows '*0 of 2 layers, 0 B of *' ends 0 image push "$work/site.tar"

# Pushes at the same time share their new layers.
for round in 1 2 3; do
    build "round-$round"
    pushes=()
    for name in a b c d e; do
        image push -q --name "parallel-$name:1" "$work/site.tar" >/dev/null &
        pushes+=($!)
    done
    for push in "${pushes[@]}"; do wait "$push"; done
done
for name in a b c d e; do "$KONTIKI" image remove -n shop "parallel-$name:1" >/dev/null; done
build second

# A damaged archive changes nothing.
before=$(image list -o json)
head -c 100000 "$work/site.tar" >"$work/cut.tar"
shows '*cut.tar is damaged*cut off after 100000 bytes*' ends 10 image push "$work/cut.tar"
shows '*cannot read*' ends 6 image push "$work/missing.tar"
[ "$(image list -o json)" = "$before" ]

# The containerd of the first host takes the place of a local one.
shows '*example.com/copy:1 pushed to all namespaces*' ends 0 env CONTAINERD_ADDRESS="$FOLDER/server-0/containerd.sock" \
    "$KONTIKI" image push --from containerd --all-namespaces --name example.com/copy:1 busybox:1.36
# The ctr of containerd 2 cuts off an export without --local, and exits with 0. This one always does.
mkdir cutting
cat >cutting/ctr <<END
#!/bin/bash
case "\$*" in
    *export*--help) echo '   --local   without the transfer service' ;;
    *export*--local*)
        $(command -v ctr) images export --help | grep -e --local >/dev/null || set -- \${@/--local}
        exec $(command -v ctr) "\$@" ;;
    *export*) $(command -v ctr) "\$@" | head -c 100000 ;;
    *) exec $(command -v ctr) "\$@" ;;
esac
END
chmod +x cutting/ctr
cutting=(env PATH="$PWD/cutting:$PATH" DOCKER_HOST="unix://$PWD/absent.sock" CONTAINERD_ADDRESS="$FOLDER/server-0/containerd.sock" "$KONTIKI")
shows '*example.com/copy:1 pushed*' ends 0 "${cutting[@]}" image push --from containerd --all-namespaces --name example.com/copy:1 busybox:1.36
"${cutting[@]}" local image load --name "${FOLDER##*/}" busybox:1.36 >/dev/null
build other --architecture riscv64
shows '*warning: * is for linux/riscv64, and cannot run on nodes with *' ends 0 "$KONTIKI" image push "$work/site.tar"

shows 'NAMESPACE*(all) * example.com/copy:1 *shop * docker.io/library/site:1 *-0,*-0 * developer' image list
shows '*docker.io/library/site:1 removed from the namespace shop*' ends 6 image remove missing:1 site:1
[ "$(image list | wc -l)" = 2 ]
# No temporary copy has remained.
[ "$(find "$work" -user 65534)" = '' ]
