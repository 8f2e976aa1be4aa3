"""Reads what the file exporter of an OpenTelemetry collector has written, from the standard input.

lines POD ATTRIBUTE…   prints the lines of a pod's log, each after the values of these attributes
spans TRACE            prints the spans of a trace: the service, the name of the parent, and the name
"""

import json
import sys
from collections.abc import Iterator
from typing import Any

Json = dict[str, Any]


def main() -> None:
    match sys.argv[1:]:
        case ["lines", pod, *names]:
            print_lines(pod, names)
        case ["spans", trace]:
            print_spans(trace)
        case _:
            sys.exit(__doc__)


def print_lines(pod: str, names: list[str]) -> None:
    for resource, record in exported("resourceLogs", "scopeLogs", "logRecords"):
        if resource.get("k8s.pod.name") == pod:
            print(*(resource.get(name) for name in names), record["body"]["stringValue"])


def print_spans(trace: str) -> None:
    everything = exported("resourceSpans", "scopeSpans", "spans")
    spans = [(resource, span) for resource, span in everything if span["traceId"] == trace]
    names = {span["spanId"]: span["name"] for _, span in spans}
    for resource, span in spans:
        parent = span["parentSpanId"]
        print(f"{resource['service.name']}: {names.get(parent, parent)} > {span['name']}")


def exported(resources: str, scopes: str, items: str) -> Iterator[tuple[Json, Json]]:
    """Yields each item with the attributes of its resource. The arguments are the names of these levels in OTLP."""
    # The collector may be writing the last line.
    batches = (json.loads(line) for line in sys.stdin if line.endswith("\n"))
    for batch in batches:
        for resource in batch.get(resources, []):
            attributes = {pair["key"]: pair["value"].get("stringValue") for pair in resource["resource"]["attributes"]}
            for scope in resource[scopes]:
                for item in scope[items]:
                    yield attributes, item


if __name__ == "__main__":
    main()
