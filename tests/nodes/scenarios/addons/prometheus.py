"""Asks the Prometheus and the Alertmanager of prometheus.sh through the API server, and prints sorted lines.

targets            the number of targets that are up, by job, and the error of each other target
failing            the rules that were not evaluated without an error
empty              what the rules record or read, and what has no data
absent SELECTOR…   those of the selectors that have no data
alerts             the pending and firing alerts, with their state and labels
received           the alerts that Alertmanager has, with their labels
"""

import json
import re
import subprocess
import sys
from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Any
from urllib.parse import urlencode

# The selectors of one query, so that its URL stays short.
BATCH = 40
# In a query, a name is a metric unless it is a function, an operator, or part of a text, a range or a list of labels.
TOKEN = re.compile(
    r"""
    "(?:[^"\\]|\\.)*" | \[[^]]*] | \d[\w.]*
    | \b(?:by|without|on|ignoring|group_left|group_right)\s*\([^)]*\)
    | (?:and|or|unless|bool|offset)\b | \w+(?=\(|\s+(?:by|without)\b)
    | (?P<name>[A-Za-z_:][\w:]*) (?:\{(?P<matchers>(?:[^"}]|"(?:[^"\\]|\\.)*")*)})?
    """,
    re.VERBOSE,
)


def get(service: str, path: str) -> Any:
    url = f"/api/v1/namespaces/monitoring/services/{service}/proxy/api/{path}"
    return json.loads(subprocess.run(["kubectl", "get", "--raw", url], stdout=subprocess.PIPE, check=True).stdout)


def prometheus(path: str, **parameters: str) -> Any:
    return get("prometheus-operated:9090", f"v1/{path}?{urlencode(parameters)}")["data"]


def rules() -> list[Any]:
    found = [rule for group in prometheus("rules")["groups"] for rule in group["rules"]]
    assert found, "Prometheus has no rules"
    return found


def shown(labels: dict[str, str]) -> str:
    return " ".join(f"{name}={value}" for name, value in sorted(labels.items()) if name != "alertname")


def targets() -> Iterator[str]:
    up: Counter[str] = Counter()
    for target in prometheus("targets", state="active")["activeTargets"]:
        labels = target["labels"]
        if target["health"] == "up":
            up[labels["job"] + labels.get("metrics_path", "")] += 1
        else:
            yield f"{target['scrapeUrl']} is {target['health']}: {target['lastError']}"
    yield from (f"{job} {count}" for job, count in up.items())


def failing() -> Iterator[str]:
    for rule in rules():
        if rule["health"] != "ok":
            yield f"{rule['name']} is {rule['health']}: {rule.get('lastError', '')}"


def absent(*selectors: str) -> Iterator[str]:
    for start in range(0, len(selectors), BATCH):
        batch = enumerate(selectors[start : start + BATCH], start)
        query = " or ".join(f'label_replace(absent({one}), "index", "{index}", "", "")' for index, one in batch)
        for series in prometheus("query", query=query)["result"]:
            yield selectors[int(series["metric"]["index"])]


def selector(name: str, matchers: Iterable[str]) -> str:
    return f"{name}{{{','.join(matchers)}}}".removesuffix("{}")


def empty() -> Iterator[str]:
    """Of the matchers in a rule, only those for the target count. The others often select a fault, such as code 500."""
    names: dict[str, str] = {}
    for rule in rules():
        if rule["type"] == "recording":
            own = selector(rule["name"], (f'{name}="{value}"' for name, value in rule.get("labels", {}).items()))
            names[own] = own
        for token in TOKEN.finditer(rule["query"]):
            if token["name"]:
                of_target = re.findall(r'\b(?:job|metrics_path)="[^"]*"', token["matchers"] or "")
                names[selector(token["name"], of_target)] = token["name"]
    return (names[one] for one in absent(*names))


def alerts() -> Iterator[str]:
    for alert in prometheus("alerts")["alerts"]:
        yield f"{alert['labels']['alertname']} {alert['state']} {shown(alert['labels'])}"


def received() -> Iterator[str]:
    for alert in get("alertmanager-operated:9093", "v2/alerts"):
        yield f"{alert['labels']['alertname']} {shown(alert['labels'])}"


if __name__ == "__main__":
    commands: dict[str, Any] = {one.__name__: one for one in (targets, failing, empty, absent, alerts, received)}
    for line in sorted(set(commands[sys.argv[1]](*sys.argv[2:]))):
        print(line)
