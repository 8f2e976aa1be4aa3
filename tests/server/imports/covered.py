"""Fails unless a script checks each sentence of the import's report, and runs each of its commands. See prelude.sh."""

import re
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
ENTRY = re.compile(r'^    (\w+) (?:Loss|Action|Note) "[^"]+" "((?:[^"\\]|\\\n)+)"$', re.MULTILINE)
CLAIM = re.compile(r"""^ *(?:promise|of_source) (\w+) (?:'([^']+)'|"([^"]+)")""", re.MULTILINE)
FOLLOWED = re.compile(r"^ *follow (\w+)", re.MULTILINE)


def main():
    table = (ROOT / "ops/migrate/src/import/entries.rs").read_text().split("\nentries! {\n")[1]
    rest = re.sub(r"^ *//.*", "", ENTRY.sub("", table), flags=re.MULTILINE).split()
    if rest != ["}"]:
        sys.exit(f"cannot read these words of entries.rs: {' '.join(rest)}")
    folders = [ROOT / "tests/server/imports", ROOT / "tests/upstream/swap"]
    played = "".join((folder / "mod.rs").read_text() for folder in folders)
    scripts = [path for folder in folders for path in folder.glob("*.sh") if f'"{path.name}"' in played]
    tests = "".join(path.read_text() for path in scripts)
    claims = [(name, single or double) for name, single, double in CLAIM.findall(tests)]
    missing = []
    for name, text in ENTRY.findall(table):
        text = re.sub(r"\\\n *", "", text)
        for sentence in text.split(". "):
            if not any(name == claimed and words in sentence for claimed, words in claims):
                missing.append(f"no test checks this sentence of {name}: {sentence}")
        if text.count("`") > 2 * (name in FOLLOWED.findall(tests)):
            missing.append(f"no test runs a command of {name}; an entry may have one")
    sys.exit("\n".join(missing) or None)


main()
