#!/usr/bin/env python3
"""Prints the dependencies of a package in the format CycloneDX: dependencies.py VERSION ARCH FOLDER GLIBC LIBRARY…

It lists the crates in the program, the programs in FOLDER/runtime, and what the host has to provide. The property
`kontiki:source` of a component says which of these it is.
"""

import hashlib
import json
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

Component = dict[str, Any]
TRIPLES = {"amd64": "x86_64-unknown-linux-gnu", "arm64": "aarch64-unknown-linux-gnu"}
OF_NODES = ["nftables", "iptables", "iproute2", "kmod", "e2fsprogs", "xfsprogs"]
OF_RUNTIME = ["containerd", "runc", "containernetworking-plugins"]


def main() -> None:
    version, architecture, folder, glibc, *libraries = sys.argv[1:]
    bundled = [program(path, "bundled") for path in sorted(Path(folder).glob("runtime/*/*"))]
    host = [component("library", "glibc", "host", description=f"version {glibc} or later")]
    host += [component("library", name, "host") for name in libraries]
    host += [component("application", "systemd", "host", scope="optional", description="for kontiki install")]
    for name in OF_NODES + ([] if bundled else OF_RUNTIME):
        host.append(component("application", name, "host", scope="optional", description="for worker nodes"))
    own = program(Path(folder, "kontiki"), "bundled") | {"version": version, "licenses": licenses("Apache-2.0")}
    document = {"bomFormat": "CycloneDX", "specVersion": "1.5", "version": 1, "metadata": {"component": own}}
    print(json.dumps(document | {"components": crates(TRIPLES[architecture]) + bundled + host}, indent=1))


def crates(triple: str) -> list[Component]:
    """Returns the crates of other projects that are linked into the program."""
    command = ["cargo", "tree", "--locked", "-p", "kontiki", "--target", triple, "--edges", "normal,no-proc-macro"]
    command += ["--prefix", "none", "--color", "never", "--format", "{p}|{l}|"]
    tree = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout
    locked = re.findall(
        r'name = "(.+)"\nversion = "(.+)"\nsource = .+\nchecksum = "(.+)"', Path("Cargo.lock").read_text()
    )
    sums = {(name, version): checksum for name, version, checksum in locked}
    found = []
    # The crates of this repository have a path after their version.
    for name, version, terms in sorted(set(re.findall(r"^(\S+) v([^\s|]+)\|(.*)\|", tree, re.MULTILINE))):
        if not terms:
            sys.exit(f"error: the crate {name} names no licence")
        crate = component("library", name, "crate", version=version, licenses=licenses(terms))
        found.append(crate | {"purl": f"pkg:cargo/{name}@{version.replace('+', '%2B')}"} | hashes(sums[name, version]))
    return found


def program(path: Path, source: str) -> Component:
    return component("application", path.name, source) | hashes(hashlib.sha256(path.read_bytes()).hexdigest())


def component(kind: str, name: str, source: str, **more: object) -> Component:
    return {"type": kind, "name": name, **more, "properties": [{"name": "kontiki:source", "value": source}]}


def licenses(terms: str) -> list[dict[str, str]]:
    # Old crates write a slash for OR.
    return [{"expression": re.sub(r"\s*/\s*", " OR ", terms)}]


def hashes(sha256: str) -> Component:
    return {"hashes": [{"alg": "SHA-256", "content": sha256}]}


if __name__ == "__main__":
    main()
