"""kubectl reads back the YAML that kontiki prints: hard scalars as values and keys, and seeded random trees of them.

Needs kubectl and kontiki in PATH, and KUBECONFIG. The argument is the number of random trees.
"""

import json
import random
import subprocess
import sys

SCALARS = """
    y Y n yes No on OFF true False null Null ~ = << - -- --- ... ? : # ! & * | > % @ ` , [ ] { } ' " \\
    0 00 017 08 0o7 0O7 0x1F 0X1f 0b1 0B1 0b-1 -0b1 +1 -0 1_000 _1 1_ 0x_1 1e3 1E+3 1.e3 .5 5. -.5 1_0.5
    .inf -.Inf +.INF .nan .NaN 1e999 12:30 1:2:3 190:20:30.15 9223372036854775808 18446744073709551616
    2001-12-14 2001-1-2 2001-12-14T21:59:43Z a:b a#b !!str &a *a %YAML ?a -a :a a:
"""
WORDS = [
    *SCALARS.split(),
    *["", " ", "  a", "a  ", "a: b", "a #b", "- a", "? a", "--- a", "a\n---\nb", "a\n...\n", "2001-12-14 21:59:43"],
    *["\n", "\n\n", "a\n", "a\n\n", "\na", " a\nb", "a\n b\n", "a \nb ", "a\n \n", "a\n  ", "#a\n#b"],
    *[
        "\t",
        "\ta\nb",
        "\t\n",
        "a\n\tb",
        "a\t\n",
        "\r",
        "a\r\nb\r\n",
        "\0",
        "\x07",
        "\x1b[2J",
        "\x7f",
        "\x80",
        "\x85",
        "\x9f",
    ],
    *["\xa0", "\u2028", "a\u2029b\n", "\u3000", "a\n\u3000", "\ufeff", "\ufeffa\n", "\ufffd", "\ufffe", "\uffff"],
    *["é", "\U0001f600", "\U0010ffff", "word " * 40 + "end", "it's " * 30 + ": a", "- " * 60, "k" * 1100, "\x01" * 300],
]
NUMBERS = [0, -1, 2**53 + 1, 2**63 - 1, -(2**63), 0.5, -1.25e-7, 1e21, 1.7976931348623157e308, 5e-324]
OTHERS = [True, False, None, {}, [], [[]], [{}]]
SCHEMA = {"type": "object", "x-kubernetes-preserve-unknown-fields": True}
DEFINITION = {
    "apiVersion": "apiextensions.k8s.io/v1",
    "kind": "CustomResourceDefinition",
    "metadata": {"name": "trees.example.com"},
    "spec": {
        "group": "example.com",
        "scope": "Namespaced",
        "names": {"kind": "Tree", "plural": "trees"},
        "versions": [{"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": SCHEMA}}],
    },
}


def run(command, given=b""):
    done = subprocess.run(command.split(), input=given, capture_output=True, check=False)
    if done.returncode:
        sys.exit(f"{command}: {done.stderr.decode()[:2000]}")
    return done.stdout


def text(rng):
    return rng.choice(["", " ", "\n"]).join(rng.choices(WORDS, k=rng.choice([1, 1, 2, 3])))


def tree(rng, depth):
    form = rng.randrange(6 if depth else 4)
    if form == 4:
        return [tree(rng, depth - 1) for _ in range(rng.randrange(4))]
    if form == 5:
        return {text(rng): tree(rng, depth - 1) for _ in range(rng.randrange(4))}
    return rng.choice(NUMBERS + OTHERS) if form == 3 else text(rng)


def mixed_keys(rng):
    """The natural order of such keys has circles."""
    return {"".join(rng.choices("019aZ.-", k=rng.randint(1, 6))): 0 for _ in range(200)}


def trees(stream):
    """The contents of the trees in a sequence of JSON documents."""
    found, rest = {}, stream.decode()
    while rest := rest.lstrip():
        document, end = json.JSONDecoder().raw_decode(rest)
        rest = rest[end:]
        found |= {one["metadata"]["name"]: one["zzz"] for one in document.get("items", [document]) if "zzz" in one}
    return found


def compare(what, found, wanted):
    for name, content in wanted.items():
        if found.get(name) != content:
            pairs = zip(content, found.get(name, []), strict=False)
            first = next((pair for pair in pairs if pair[0] != pair[1]), "is missing or incomplete")
            sys.exit(f"{what}: {name}: {first!r:.2000}")


def main():
    rng = random.Random(1)
    deep = WORDS
    for _ in range(25):
        deep = {"a": deep}
    wanted = {
        "values": WORDS + NUMBERS + OTHERS,
        "keys": [{word: word} for word in WORDS],
        "deep": [deep],
        "order": [mixed_keys(rng) for _ in range(10)],
        # The last value of a document decides how that ends.
        "end": ["a \n\n"],
    }
    wanted |= {f"random-{at}": [tree(rng, 4) for _ in range(100)] for at in range(int(sys.argv[1]) // 100)}
    items = [
        {"apiVersion": "example.com/v1", "kind": "Tree", "metadata": {"name": name}, "zzz": content}
        for name, content in wanted.items()
    ]
    run("kubectl create -f -", json.dumps(DEFINITION).encode())
    run("kubectl wait --for condition=Established crd/trees.example.com")
    run("kubectl create -f -", json.dumps({"apiVersion": "v1", "kind": "List", "items": items}).encode())
    compare("the server", trees(run("kubectl get trees -o json")), wanted)

    read = "kubectl create --dry-run=client --validate=false -o json -f -"
    exported = run("kontiki export manifests -n default")
    compare("export", trees(run(read, exported)), wanted)
    compare("get of a list", trees(run(read, run("kontiki get trees --at latest -o yaml"))), wanted)
    compare("get", trees(run(read, run("kontiki get trees/end --at latest -o yaml"))), {"end": wanted["end"]})
    run("kubectl delete trees --all --wait=false")
    run("kontiki apply --atomic --force-conflicts -f -", exported)
    compare("apply", trees(run("kubectl get trees -o json")), wanted)


main()
