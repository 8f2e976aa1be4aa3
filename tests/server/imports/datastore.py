"""datastore.py ARGUMENTS: writes state.db with the table of k3s, for a server with these arguments (a list in JSON).

Each line of standard input is a further object: `FOLDER [NAMESPACE/]NAME API_VERSION KIND JSON`, or `/KEY VALUE`. The
server has the Node `node`, which a line may replace, and shows no arguments if they are empty. RELEASE is its version.
With LOG, the lines stay in state.db-wal.
"""

import json
import os
import sqlite3
import sys
from pathlib import Path


def row(line):
    if line.startswith("/"):
        return line.split(" ", 1)
    folder, path, api_version, kind, text = line.split(" ", 4)
    tree = {"apiVersion": api_version, "kind": kind, "metadata": {}} | json.loads(text)
    namespace, _, name = path.rpartition("/")
    metadata = {"name": name, "uid": f"uid-{kind}-{name}", "creationTimestamp": "2025-01-01T00:00:00Z"}
    tree["metadata"] = metadata | ({"namespace": namespace} if namespace else {}) | tree["metadata"]
    if kind == "Node":
        tree["status"] = {"nodeInfo": {"kubeletVersion": os.environ.get("RELEASE", "v1.34.1+k3s1")}}
        if name == "node":
            tree["metadata"].setdefault("labels", {})["node-role.kubernetes.io/control-plane"] = "true"
        if name == "node" and sys.argv[1]:
            tree["metadata"].setdefault("annotations", {})["k3s.io/node-args"] = sys.argv[1]
    return f"/registry/{folder}/{path}", json.dumps(tree)


def write(database, lines):
    rows = [(key, value.encode()) for key, value in map(row, lines)]
    database.executemany("INSERT INTO kine VALUES (NULL, ?, 1, 0, 0, 0, 0, ?, NULL)", rows)
    database.commit()


def main():
    for path in Path().glob("state.db*"):
        path.unlink()
    database = sqlite3.connect("state.db")
    database.execute(
        "CREATE TABLE kine (id INTEGER PRIMARY KEY AUTOINCREMENT, name INTEGER, created INTEGER, deleted INTEGER,"
        " create_revision INTEGER, prev_revision INTEGER, lease INTEGER, value BLOB, old_value BLOB)"
    )
    active = '{"spec": {"finalizers": ["kubernetes"]}, "status": {"phase": "Active"}}'
    write(database, [f"namespaces {name} v1 Namespace {active}" for name in ("default", "kube-system")])
    write(database, ["minions node v1 Node {}"])
    if os.environ.get("LOG"):
        database.execute("PRAGMA journal_mode = WAL")
    write(database, [line for line in sys.stdin.read().splitlines() if line])
    # A regular end would move the log into the database.
    os._exit(0)


main()
