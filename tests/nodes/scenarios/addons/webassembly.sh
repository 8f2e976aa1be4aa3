#!/bin/bash
# crun with WasmEdge runs the module of webassembly.wat on an installed worker, with the drop-in examples/addons/wasm.toml.
# The folder PROJECTS/webassembly has bin/wat2wasm, bin/crun with its link bin/crun-wasm, and in lib the libraries of crun with
# libwasmedge.so.0. The worker sees the folder as /opt/crun, so crun may name its loader and its libraries by that path.
# The emulated machine has no library of C++, so wat2wasm must bring its own.

# shellcheck source=tests/nodes/scenarios/addons/runtimes.sh
. "$HERE/addons/runtimes.sh"

# module NAME FIELDS: creates a pod for the Service. Process 1 of a container ignores SIGTERM without a handler, which WASI lacks.
module() {
    apply v1 Pod "$1, labels: {app: web}" "spec: {$2, terminationGracePeriodSeconds: 1, containers: [{name: main,
        image: example.com/module:1, resources: {limits: {memory: 256Mi}},
        securityContext: {runAsUser: 1000, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}},
        readinessProbe: {httpGet: {port: 8080, path: /ready}, timeoutSeconds: 5}}]}"
}

step 'the drop-in gives the worker a handler, and the cluster a RuntimeClass'
pod client '' 'nodeName: server-0'
install_worker
worker ln -s "$PROJECTS/webassembly" /opt/crun
worker ln -sf /opt/crun/bin/crun-wasm /usr/local/bin/
add_handler wasm

mkdir image
"$PROJECTS/webassembly/bin/wat2wasm" "$HERE/addons/webassembly.wat" -o image/server.wasm
chmod 755 image/server.wasm
load_image example.com/module:1 image --entrypoint /server.wasm

step 'the image has only the module, which does not run without the class'
module native 'nodeName: agent-0, restartPolicy: Never'
shows '*exec format error*' kubectl logs native
remove pod native

step 'with the class, the module answers a pod of the other node'
apply v1 Service web 'spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}'
module old 'runtimeClassName: wasm'
serves web/first WebAssembly
PATIENCE=0 shows agent-0 field pod/old .spec.nodeName
shows '*GET /ready *GET /first *' kubectl logs old
has_usage old

kubectl port-forward pod/old :8080 >forward.log &
shows 'Forwarding from 127.0.0.1:*' cat forward.log
shows WebAssembly curl -sS --noproxy '*' -m 10 "$(grep -o '127.0.0.1:[0-9]*' forward.log)"
kill $!

step 'the pod outlasts a crash of both hosts, and a new one takes its place'
crash_both
serves web/second WebAssembly
shows '*GET /first *GET /second *' kubectl logs old
module new 'runtimeClassName: wasm'
shows true field pod/new '.status.containerStatuses[0].ready'
PATIENCE=0 shows 0 restarts default
remove pod old
serves web/third WebAssembly
shows '*GET /third *' kubectl logs new

step 'deleted pods leave nothing on the worker'
remove pod new
leaves_nothing
eventually admin status
