"""search_keys.py SERVER FOLDER PUBLIC SECRET: searches the files below FOLDER for what only a server may have.

It fails if one contains a key or a token of the server in the directory SERVER, or the text SECRET. The text PUBLIC
must be found, which shows that the search can read the stored objects.
"""

import base64
import pathlib
import re
import sys

server, folder = map(pathlib.Path, sys.argv[1:3])
public, secret = (text.encode() for text in sys.argv[3:5])

secrets = [("the Secret", secret), ("the Secret", base64.b64encode(secret))]
for path in (server / "pki").iterdir():
    # The files of a rotation have their keys in JSON.
    text = path.read_text().replace("\\n", "\n")
    for body in re.findall(r"BEGIN PRIVATE KEY-----\n(.*?)\n-----END", text, re.DOTALL):
        # The first line and the first bytes name the algorithm, which is the same for other keys.
        secrets += [(path.name, body.split()[1].encode()), (path.name, base64.b64decode(body)[36:68])]
for line in (server / "encryption.key").read_text().splitlines():
    key = line.split()[1]
    secrets += [("encryption.key", key.encode()), ("encryption.key", base64.b64decode(key))]
for name in ["join-token", "agent-token"]:
    secrets.append((name, (server / name).read_text().strip()[-16:].encode()))
assert {"ca.key", "peer-ca.key", "service-account.key", "admin.key"} <= {name for name, _ in secrets}

files = {path: path.read_bytes() for path in folder.rglob("*") if path.is_file() and not path.is_symlink()}
assert any(public in content for content in files.values()), "the witness lacks the ConfigMap"
found = [f"{path} has {name}" for path, content in files.items() for name, text in secrets if text in content]
assert not found, found
with_keys = [path.name for path, content in files.items() if b"PRIVATE KEY" in content]
assert with_keys == ["peer.pem"], with_keys
