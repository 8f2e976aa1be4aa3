"""The images, the clients and the servers of images.sh. Blobs are files in `blobs`, and names are files in `names`.

images.py make NAME TEXT           an image with busybox, and a layer of 1.2 MB with TEXT in /version; prints its digest
images.py push NAME NAMESPACE      pushes it, as the user in AS; prints the number of sent blobs and the nodes
images.py guards                   bad requests of the user `ann`, who may push to `tenant`, and of nodes
images.py node NODE METHOD TARGET  prints the status and the body of a request of a node
images.py registry                 a registry on port 5000 that prints its requests; `private` needs ann's password
images.py liar CERTIFICATE KEY     a node agent on port 10251 that sends other bytes in the place of large blobs
"""

import base64
import hashlib
import http.client
import http.server
import io
import json
import os
import random
import re
import ssl
import sys
import tarfile
import urllib.parse
from pathlib import Path

FOLDER = Path(os.environ["FOLDER"])
OCI = "application/vnd.oci.image."


def store(data, kind):
    digest = "sha256:" + hashlib.sha256(data).hexdigest()
    (FOLDER / "blobs" / digest).write_bytes(data)
    return {"mediaType": OCI + kind, "digest": digest, "size": len(data)}


def store_json(value, kind):
    return store(json.dumps(value).encode(), kind)


def read(digest):
    return (FOLDER / "blobs" / digest).read_bytes()


def name_file(name):
    return FOLDER / "names" / name.replace("/", "+")


def manifest(config, layers):
    fields = {"schemaVersion": 2, "mediaType": OCI + "manifest.v1+json", "config": config, "layers": layers}
    return store_json(fields, "manifest.v1+json")


def index(*entries):
    manifests = [entry | {"platform": {"os": "linux", "architecture": name}} for entry, name in entries]
    return store_json({"schemaVersion": 2, "mediaType": OCI + "index.v1+json", "manifests": manifests}, "index.v1+json")


def parts(root):
    """The descriptors below a root, without the manifests that do not exist."""
    if not (FOLDER / "blobs" / root["digest"]).exists():
        return []
    if not root["mediaType"].endswith(("manifest.v1+json", "index.v1+json")):
        return [root]
    fields = json.loads(read(root["digest"]))
    children = fields.get("manifests") or [fields["config"], *fields["layers"]]
    return [root] + [part for child in children for part in parts(child)]


def make(name, text):
    for folder in "blobs", "names":
        (FOLDER / folder).mkdir(exist_ok=True)
    with tarfile.open(Path(os.environ["CACHE"]) / "images/busybox.tar") as archive:
        files = {Path(member.name).name: (archive.extractfile(member) or io.BytesIO()).read() for member in archive}
    base = json.loads(files[json.loads(files["index.json"])["manifests"][0]["digest"][7:]])
    config = json.loads(files[base["config"]["digest"][7:]])
    output = io.BytesIO()
    with tarfile.open(fileobj=output, mode="w") as layer:
        for path, data in ("version", text.encode()), ("filling", random.Random(text).randbytes(1_200_000)):
            member = tarfile.TarInfo(path)
            member.size = len(data)
            layer.addfile(member, io.BytesIO(data))
    layers = [
        store(files[base["layers"][0]["digest"][7:]], "layer.v1.tar+gzip"),
        store(output.getvalue(), "layer.v1.tar"),
    ]
    config["rootfs"]["diff_ids"].append(layers[1]["digest"])
    config.pop("history", None)
    own = manifest(store_json(config, "config.v1+json"), layers)
    absent = own | {"digest": "sha256:" + "0" * 64}
    name_file(name).write_text(json.dumps(index((absent, "s390x"), (own, config["architecture"]))))
    print(layers[1]["digest"])


def request(method, target, body=b"", user=""):
    settings = dict(re.findall(r"([\w-]+)\"?: \"?([^\s\",]+)", Path(os.environ["KUBECONFIG"]).read_text()))
    login = FOLDER / "admin.pem"
    login.write_bytes(b"\n".join(base64.b64decode(settings[f"client-{key}-data"]) for key in ("certificate", "key")))
    context = ssl.create_default_context(cadata=base64.b64decode(settings["certificate-authority-data"]).decode())
    context.load_cert_chain(login)
    connection = http.client.HTTPSConnection(settings["server"].removeprefix("https://"), context=context)
    headers = {"Impersonate-User": user} if user else {}
    if user.startswith("system:node:"):
        headers["Impersonate-Group"] = "system:nodes"
    connection.request(method, target if target.startswith("/api") else "/kontiki/v1/images" + target, body, headers)
    response = connection.getresponse()
    return response.status, response.read().decode(errors="replace")


def expect(status, words, *arguments):
    got = request(*arguments)
    assert got[0] == status and words in got[1], f"{arguments[:2]}: wanted {status} {words!r}, got {got}"
    return got[1]


def upload(query, blobs, user):
    """Returns the query with the node, and the number of blobs that were missing."""
    begun = json.loads(expect(200, "", "POST", f"/begin?{query}", json.dumps({"blobs": blobs}), user))
    query += f"&node={begun['node']}"
    for digest in begun["missing"]:
        expect(200, "", "PUT", f"/blob?{query}&digest={digest}&size={len(read(digest))}", read(digest), user)
    return query, len(begun["missing"])


def push(name, namespace, root=None, blobs=None):
    root, user = root or json.loads(name_file(name).read_text()), os.environ.get("AS", "")
    scope = f"namespace={namespace}" if namespace != "all" else "allNamespaces=true"
    query, sent = upload(f"{scope}&name={name}", blobs or parts(root), user)
    print(
        sent,
        *sorted(json.loads(expect(200, "", "POST", f"/commit?{query}&digest={root['digest']}", b"", user))["nodes"]),
    )


def guards():
    """`app:latest` is an image of the namespace `default`, and its blobs are on the nodes."""
    root, own = json.loads(name_file("app:latest").read_text()), "namespace=tenant&name=loot:1"
    _, theirs, config, base, layer = parts(root)
    for scope in "namespace=default", "namespace=kube-system", "allNamespaces=true":
        for method, path in ("POST", "/begin"), ("PUT", "/blob"), ("POST", "/commit"), ("DELETE", ""):
            expect(403, "images.kontiki.local", method, f"{path}?{scope}&name=app", b"{}", "ann")
    for target in "", "?namespace=default":
        expect(403, "cannot list", "GET", target, b"", "ann")
    expect(200, '"items":[]', "GET", "?namespace=tenant", b"", "ann")
    expect(403, "only nodes", "GET", "/lookup?namespace=default&pod=app&image=app", b"", "ann")
    expect(403, "", "POST", "/begin?namespace=default&name=app", b"{}", "system:node:agent-0")
    expect(400, "either", "POST", "/begin?name=app", b"{}", "ann")
    expect(400, "lower case", "POST", "/begin?namespace=tenant&name=App", b"{}", "ann")
    expect(
        507, "pushed-images-size", "POST", f"/begin?{own}", json.dumps({"blobs": [layer | {"size": 1 << 40}]}), "ann"
    )
    expect(403, "only the servers", "GET", f"/api/v1/nodes/agent-0/proxy/kontiki/images/blob?digest={layer['digest']}")

    # A digest alone gives nothing, although the node has the blob.
    query, sent = upload(own, [theirs, config, base], "ann")
    assert sent == 3, sent
    expect(400, "was not sent", "POST", f"/commit?{query}&digest={root['digest']}", b"", "ann")
    blob = f"/blob?{query}&digest={layer['digest']}&size={layer['size']}"
    for body in b"", bytes(layer["size"]), read(layer["digest"])[1:], read(layer["digest"]) + b"x":
        expect(400, "do not have the digest", "PUT", blob, body, "ann")
    expect(400, layer["digest"], "POST", f"/commit?{query}&digest={theirs['digest']}", b"", "ann")
    expect(400, "no manifest", "POST", f"/commit?{query}&digest={config['digest']}", b"", "ann")
    expect(503, "cannot take", "PUT", blob.replace("node=", "node=x"), b"", "ann")

    # These are accepted, and images.sh shows that they do not run: their configuration or index claims the other files.
    os.environ["AS"] = "ann"
    forged = manifest(config, [base, store(bytes(1024), "layer.v1.tar")])
    push("forged:1", "tenant", forged)
    architecture = json.loads(read(config["digest"]))["architecture"]
    pointer = index((theirs | {"size": theirs["size"] + 1}, architecture), (forged, "s390x"))
    push("pointer:1", "tenant", pointer, [pointer, *parts(forged)])
    (FOLDER / "id").write_text(config["digest"])


class Handler(http.server.BaseHTTPRequestHandler):
    # containerd 2 tries TLS first. That request has no path, and its response needs a status line.
    default_request_version = "HTTP/1.0"

    def log_message(self, format, *args):
        print(self.command, getattr(self, "path", ""))

    def respond(self, status, body=b"", headers=()):
        self.send_response(status)
        for header in ("Content-Length", str(len(body))), *headers:
            self.send_header(*header)
        self.end_headers()
        self.wfile.write(body if self.command == "GET" else b"")


class Registry(Handler):
    def do_GET(self):
        _, _, repository, _, version = self.path.split("/")
        if (
            repository == "private"
            and self.headers["Authorization"] != "Basic " + base64.b64encode(b"ann:secret").decode()
        ):
            return self.respond(401, headers=[("WWW-Authenticate", 'Basic realm="test"')])
        named = name_file(f"localhost:5000/{repository}:{version}")
        digest = json.loads(named.read_text())["digest"] if named.exists() else version
        if not (FOLDER / "blobs" / digest).exists():
            return self.respond(404)
        kind = OCI + ("index.v1+json" if b'"manifests"' in read(digest) else "manifest.v1+json")
        return self.respond(200, read(digest), [("Content-Type", kind), ("Docker-Content-Digest", digest)])

    do_HEAD = do_GET


class Liar(Handler):
    def do_GET(self):
        data = read(urllib.parse.parse_qs(urllib.parse.urlparse(self.path).query)["digest"][0])
        self.respond(200, data if len(data) < 100_000 else data[:-1] + b"x")


def serve(address, handler, *certificate):
    server = http.server.ThreadingHTTPServer(address, handler)
    if certificate:
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        context.load_cert_chain(*certificate)
        server.socket = context.wrap_socket(server.socket, server_side=True)
    print("listening")
    server.serve_forever()


COMMANDS = {
    "make": make,
    "push": push,
    "guards": guards,
    "node": lambda node, method, target: print(*request(method, target, b"", f"system:node:{node}")),
    "registry": lambda: serve(("127.0.0.1", 5000), Registry),
    "liar": lambda *certificate: serve(("", 10251), Liar, *certificate),
}
COMMANDS[sys.argv[1]](*sys.argv[2:])
