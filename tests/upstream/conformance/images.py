#!/usr/bin/env python3
"""Packs the images of upstream's conformance suite into one archive, without a registry.

  images.py OUT.tar --agnhost FILE --rootfs DIR

FILE is the suite's test program, which is part of the folder UPSTREAM. Each image of the table OPTIONAL is packed if
this folder also contains its programs. DIR is a small Debian with the tools that tests call; it is created with
debootstrap if it does not exist, which needs root. The package bash-static must be installed.
Load the archive with `kontiki local image load OUT.tar`.
"""

from __future__ import annotations

import argparse
import gzip
import hashlib
import io
import json
import os
import subprocess
import tarfile
import tempfile
from pathlib import Path

E2E = "registry.k8s.io/e2e-test-images/"
PATH = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
TOOLS = "dnsutils,curl,wget,conntrack,netcat-openbsd,iproute2,iperf,procps,mount,net-tools,stress"
STORAGE = "registry.k8s.io/sig-storage/"
# The name of an image, and the paths of its programs. The first is the entry point.
OPTIONAL = {
    f"{E2E}sample-apiserver:1.29.2": ["sample-apiserver"],
    "registry.k8s.io/etcd:3.6.8-0": ["usr/local/bin/etcd"],
    f"{E2E}regression-issue-74839:1.5": ["regression-issue-74839"],
    f"{E2E}resource-consumer:1.14": ["consumer", "consume-cpu/consume-cpu"],
    f"{E2E}sample-device-plugin:1.7": ["sampledeviceplugin"],
    f"{STORAGE}hostpathplugin:v1.17.1": ["hostpathplugin"],
    f"{STORAGE}csi-attacher:v4.12.0": ["csi-attacher"],
    f"{STORAGE}csi-node-driver-registrar:v2.17.0": ["csi-node-driver-registrar"],
    f"{STORAGE}csi-provisioner:v6.3.0": ["csi-provisioner"],
    f"{STORAGE}csi-resizer:v2.2.0": ["csi-resizer"],
    f"{STORAGE}csi-snapshotter:v8.6.0": ["csi-snapshotter"],
    f"{STORAGE}livenessprobe:v2.19.0": ["livenessprobe"],
    f"{STORAGE}snapshot-controller:v8.5.0": ["snapshot-controller"],
}
# Folders of the small Debian that no test reads.
SKIPPED = (
    "usr/share/doc", "usr/share/man", "usr/share/locale", "usr/lib/locale", "var/lib/apt", "var/cache", "var/log",
    "dev", "proc", "sys", "boot",
)  # fmt: skip
# Prints the user that a program with the set-user-ID bit runs as.
EFFECTIVE_UID = """
#include <stdio.h>
#include <unistd.h>
int main(void) { printf("Effective uid: %d\\n", geteuid()); return 0; }
"""
# Waits until it is told to end.
PAUSE = """
#include <signal.h>
#include <unistd.h>
static void end(int number) { _exit(0); }
int main(void) { signal(SIGINT, end); signal(SIGTERM, end); for (;;) pause(); }
"""

# Debian's busybox shell drops variables whose names are not valid in a shell. Some tests read such variables, and
# others compare the messages of the busybox shell.
SHELL = """
#include <ctype.h>
#include <unistd.h>
extern char **environ;
int main(int count, char **words) {
    for (char **entry = environ; *entry; entry++) {
        const char *at = *entry;
        if (isdigit((unsigned char)*at)) return execv("/bin/bash", words);
        for (; *at && *at != '='; at++)
            if (!isalnum((unsigned char)*at) && *at != '_') return execv("/bin/bash", words);
    }
    return execv("/bin/busybox", words);
}
"""


def digest_of(data: bytes) -> str:
    return "sha256:" + hashlib.sha256(data).hexdigest()


class Layer:
    """One layer of an image. Files have no times, so that the same input gives the same digest."""

    def __init__(self) -> None:
        self.buffer = io.BytesIO()
        self.tar = tarfile.open(fileobj=self.buffer, mode="w", format=tarfile.PAX_FORMAT)  # noqa: SIM115

    def tree(self, root: str) -> Layer:
        """Adds all files of a folder."""
        for folder, folders, files in os.walk(root):
            folders[:] = sorted(name for name in folders if os.path.relpath(f"{folder}/{name}", root) not in SKIPPED)
            for name in sorted(folders + files):
                path = f"{folder}/{name}"
                info = self.tar.gettarinfo(path, arcname=os.path.relpath(path, root))
                if info is None:
                    continue
                info.mtime = 0
                if info.isreg():
                    with open(path, "rb") as file:
                        self.tar.addfile(info, file)
                else:
                    self.tar.addfile(info)
        return self

    def file(self, name: str, data: bytes, mode: int = 0o644) -> Layer:
        info = tarfile.TarInfo(name)
        info.size, info.mode = len(data), mode
        self.tar.addfile(info, io.BytesIO(data))
        return self

    def folders(self, *names: str, mode: int = 0o755) -> Layer:
        for name in names:
            info = tarfile.TarInfo(name)
            info.type, info.mode = tarfile.DIRTYPE, mode
            self.tar.addfile(info)
        return self

    def link(self, name: str, target: str) -> Layer:
        info = tarfile.TarInfo(name)
        info.type, info.linkname = tarfile.SYMTYPE, target
        self.tar.addfile(info)
        return self

    def packed(self) -> tuple[str, bytes]:
        """Returns the digest of the layer's content and the compressed layer."""
        self.tar.close()
        content = self.buffer.getvalue()
        return digest_of(content), gzip.compress(content, compresslevel=1, mtime=0)


def compiled(source: str) -> bytes:
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder, "program.c")
        file.write_text(source)
        program = Path(folder, "program")
        subprocess.run(["cc", "-Os", "-static", "-s", "-o", program, file], check=True)
        return program.read_bytes()


def certificate() -> tuple[bytes, bytes]:
    """A certificate for this machine and its key. The test program serves HTTPS with them."""
    with tempfile.TemporaryDirectory() as folder:
        files = Path(folder, "crt"), Path(folder, "key")
        create = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "3650", "-subj", "/CN=localhost"]
        names = ["-addext", "subjectAltName=DNS:localhost,IP:127.0.0.1,IP:::1"]
        subprocess.run([*create, *names, "-out", files[0], "-keyout", files[1]], check=True, capture_output=True)
        return files[0].read_bytes(), files[1].read_bytes()


def busybox_layer(rootfs: str) -> Layer:
    layer = Layer().folders("bin", "etc", "root", "home").folders("tmp", mode=0o1777)
    layer.file("bin/busybox", Path("/bin/busybox").read_bytes(), 0o755)
    layer.file("bin/bash", Path("/bin/bash-static").read_bytes(), 0o755).file("bin/sh", compiled(SHELL), 0o755)
    listed = subprocess.run(["/bin/busybox", "--list"], capture_output=True, text=True, check=True).stdout.split()
    for applet in sorted(set(listed) - {"busybox", "sh", "bash"}):
        layer.link(f"bin/{applet}", "busybox")
    layer.file("etc/passwd", Path(rootfs, "etc/passwd").read_bytes())
    return layer.file("etc/group", Path(rootfs, "etc/group").read_bytes())


def agnhost_layer(program: str, rootfs: str) -> Layer:
    passwd, group = Path(rootfs, "etc/passwd").read_text(), Path(rootfs, "etc/group").read_text()
    user = "user-defined-in-image"
    passwd += f"{user}:x:1000:1000::/home/{user}:/bin/sh\n"
    group += f"{user}:x:1000:\ngroup-defined-in-image:x:50000:{user}\n"
    layer = Layer().file("agnhost", Path(program).read_bytes(), 0o755).link("agnhost-2", "agnhost")
    # The shell of the published image knows this command, and Debian's does not.
    layer.file("usr/local/bin/[[", Path("/bin/busybox").read_bytes(), 0o755)
    certificate_file, key = certificate()
    layer.file("localhost.crt", certificate_file).file("localhost.key", key)
    layer.folders("uploads", mode=0o777).file("etc/passwd", passwd.encode())
    return layer.file("etc/group", group.encode())


def picture_layer(name: str) -> Layer:
    """The update tests recognize an image by the picture that it serves."""
    data = json.dumps({"image": f"{name}.jpg"}).encode()
    layer = Layer().file("data.json", data).file(f"{name}.jpg", b"\xff\xd8\xff\xd9")
    # The tests of image volumes look for the name of the distribution.
    return layer.file("etc/os-release", b'NAME="Alpine Linux"\n')


Image = tuple[str, list[tuple[str, bytes]], dict]


def private_registry(pause: tuple[str, bytes], settings: dict) -> Layer:
    """The image pause:testing, in the folder from which `agnhost fake-registry-server` serves it."""
    archive, layer = Archive(), Layer()
    archive.add("pause:testing", [pause], settings)
    manifest = archive.manifests[0]["digest"]
    for digest, data in archive.blobs.items():
        kind, number = "manifests" if digest == manifest else "blobs", digest.removeprefix("sha256:")
        layer.file(f"var/registry/pause/{kind}/sha256/{number[:2]}/{number}/data", data)
    return layer.file("var/registry/pause/manifests/testing", manifest.encode())


def optional(programs: Path, base: tuple[str, bytes]) -> list[Image]:
    """The images of OPTIONAL whose programs are in the folder."""
    packed: list[Image] = []
    for name, paths in OPTIONAL.items():
        files = {path: programs / Path(path).name for path in paths}
        if absent := [file.name for file in files.values() if not file.exists()]:
            print(f"{programs} does not contain {absent[0]}: the tests with {name} cannot run")
            continue
        layer = Layer()
        for path, file in files.items():
            layer.file(path, file.read_bytes(), 0o755)
        packed.append((name, [base, layer.packed()], {"Entrypoint": [f"/{paths[0]}"]}))
    return packed


def images(agnhost_program: str, rootfs: str) -> list[Image]:
    """The name, the layers and the configuration of every image."""
    base = Layer().tree(rootfs).folders("dev", "proc", "sys").packed()
    agnhost = agnhost_layer(agnhost_program, rootfs).packed()
    busybox = busybox_layer(rootfs).packed()
    pause = Layer().file("pause", compiled(PAUSE), 0o755).packed()
    uid = Layer().folders("usr", "usr/local", "usr/local/bin")
    uid = uid.file("usr/local/bin/nnp", compiled(EFFECTIVE_UID), 0o6755).packed()
    serves = {"Entrypoint": ["/agnhost"], "Cmd": ["test-webserver"]}
    waits = {"Entrypoint": ["/agnhost"], "Cmd": ["pause"]}
    pauses = {"Entrypoint": ["/pause"], "User": "65535:65535"}
    registry = private_registry(pause, pauses).packed()
    return [
        (f"{E2E}agnhost:2.66.1", [base, agnhost, registry], waits),
        (f"{E2E}agnhost:2.55", [base, agnhost], waits),
        (f"{E2E}nautilus:1.8", [base, agnhost, picture_layer("nautilus").packed()], serves),
        (f"{E2E}kitten:1.8", [base, agnhost, picture_layer("kitten").packed()], serves),
        (f"{E2E}nginx:1.15-4", [base, agnhost], serves),
        (f"{E2E}nginx:1.27-0", [base, agnhost], serves),
        (f"{E2E}glibc-dns-testing:2.0.0", [base], {"Cmd": ["/bin/bash"]}),
        (f"{E2E}nonewprivs:1.4", [base, uid], {"Cmd": ["nnp"]}),
        (f"{E2E}nonroot:1.5", [base], {"Cmd": ["/bin/bash"], "User": "1234"}),
        (f"{E2E}busybox:1.37.0-1", [busybox], {"Cmd": ["sh"]}),
        (f"{E2E}busybox:1.36.1-1", [busybox], {"Cmd": ["sh"]}),
        ("docker.io/library/busybox:1.36", [busybox], {"Cmd": ["sh"]}),
        ("registry.k8s.io/pause:3.10.2", [pause], pauses),
        ("registry.k8s.io/pause:3.10", [pause], pauses),
        ("registry.k8s.io/build-image/distroless-iptables:v0.9.9", [base], {"Cmd": ["/bin/bash"]}),
        *optional(Path(agnhost_program).parent, base),
    ]


class Archive:
    """An OCI layout in a tar file. Images share their layers."""

    def __init__(self) -> None:
        self.blobs: dict[str, bytes] = {}
        self.manifests: list[dict] = []

    def blob(self, kind: str, data: bytes) -> dict:
        digest = digest_of(data)
        self.blobs[digest] = data
        return {"mediaType": f"application/vnd.oci.image.{kind}", "digest": digest, "size": len(data)}

    def add(self, name: str, layers: list[tuple[str, bytes]], settings: dict) -> None:
        config = {
            "architecture": "amd64",
            "os": "linux",
            "config": {"Env": [PATH], "WorkingDir": "/", **settings},
            "rootfs": {"type": "layers", "diff_ids": [content for content, _ in layers]},
            # Images that differ in nothing else must have different identifiers.
            "history": [{"created": "1970-01-01T00:00:00Z", "comment": name}] * len(layers),
        }
        manifest = {
            "schemaVersion": 2,
            "mediaType": "application/vnd.oci.image.manifest.v1+json",
            "config": self.blob("config.v1+json", json.dumps(config, sort_keys=True).encode()),
            "layers": [self.blob("layer.v1.tar+gzip", packed) for _, packed in layers],
        }
        entry = self.blob("manifest.v1+json", json.dumps(manifest, sort_keys=True).encode())
        names = {"io.containerd.image.name": name, "org.opencontainers.image.ref.name": name}
        self.manifests.append({**entry, "platform": {"os": "linux", "architecture": "amd64"}, "annotations": names})

    def write(self, path: Path) -> None:
        files = {
            "oci-layout": b'{"imageLayoutVersion":"1.0.0"}',
            "index.json": json.dumps({"schemaVersion": 2, "manifests": self.manifests}).encode(),
            **{f"blobs/{digest.replace(':', '/')}": data for digest, data in sorted(self.blobs.items())},
        }
        with tarfile.open(path, "w") as tar:
            for name, data in files.items():
                info = tarfile.TarInfo(name)
                info.size, info.mode = len(data), 0o644
                tar.addfile(info, io.BytesIO(data))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("out", type=Path)
    parser.add_argument("--agnhost", required=True)
    parser.add_argument("--rootfs", required=True)
    options = parser.parse_args()
    if not Path(options.rootfs, "etc/passwd").exists():
        debootstrap = ["debootstrap", "--variant=minbase", f"--include={TOOLS}", "bookworm", options.rootfs]
        subprocess.run([*debootstrap, "http://deb.debian.org/debian"], check=True)
    archive = Archive()
    for name, layers, settings in images(options.agnhost, options.rootfs):
        archive.add(name, layers, settings)
    unfinished = options.out.with_suffix(".new")
    archive.write(unfinished)
    unfinished.rename(options.out)


main()
