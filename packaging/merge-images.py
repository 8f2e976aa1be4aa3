#!/usr/bin/env python3
"""Merges archives for different processors into one image in OCI layout: merge-images.py OUTPUT FOLDER ARCHIVE…"""

import hashlib
import json
import shutil
import sys
import tarfile
from pathlib import Path
from typing import Any

INDEX = "application/vnd.oci.image.index.v1+json"


def main() -> None:
    output, folder, *names = sys.argv[1:]
    layout = Path(output)
    blobs = layout / "blobs/sha256"
    blobs.mkdir(parents=True)

    manifests = [unpack(Path(folder, name), blobs) for name in names]
    index = json.dumps({"schemaVersion": 2, "mediaType": INDEX, "manifests": manifests}).encode()
    digest = hashlib.sha256(index).hexdigest()
    (blobs / digest).write_bytes(index)

    entry = {"mediaType": INDEX, "digest": f"sha256:{digest}", "size": len(index)}
    (layout / "index.json").write_text(json.dumps({"schemaVersion": 2, "manifests": [entry]}))
    (layout / "oci-layout").write_text(json.dumps({"imageLayoutVersion": "1.0.0"}))


def unpack(path: Path, blobs: Path) -> dict[str, Any]:
    """Copies the blobs of an archive. Returns the descriptor of its manifest, without the name of the image."""
    manifest = {}

    with tarfile.open(path) as archive:
        for member in archive:
            content = archive.extractfile(member)
            if content and member.name == "index.json":
                (manifest,) = json.load(content)["manifests"]
            elif content and member.name.startswith("blobs/sha256/"):
                with (blobs / Path(member.name).name).open("wb") as blob:
                    shutil.copyfileobj(content, blob)

    del manifest["annotations"]
    return manifest


if __name__ == "__main__":
    main()
