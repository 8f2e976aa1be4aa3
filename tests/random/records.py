"""Recorded scenarios: writes them with upstream's results, and replays them without upstream.

The first line of a record is {family, about}. Each further line is {step, upstream}.
"""

import contextlib
import json
import os
import re
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import lockstep
import planes
from lockstep import Accepted, Json, Outcome, Recording, Step

# A replay waits for the recorded state, so only a failing one takes this long.
PATIENCE_SECONDS = 60
DIFFERENCES_SHOWN = 8
LINE_SHOWN = 600


@dataclass(frozen=True)
class Record:
    family: str
    about: str
    steps: Sequence[Step]
    upstream: Sequence[Json]


def write(path: str, record: Record) -> None:
    lines = [{'family': record.family, 'about': record.about}]
    lines += [{'step': step, 'upstream': result} for step, result in zip(record.steps, record.upstream, strict=True)]
    os.makedirs(os.path.dirname(path), exist_ok=True)
    with open(path, 'w', encoding='utf8') as file:
        file.writelines(json.dumps(line, ensure_ascii=False) + '\n' for line in lines)


def read(path: str) -> Record:
    with open(path, encoding='utf8') as file:
        head, *lines = map(json.loads, file)
    return Record(head['family'], head['about'], [line['step'] for line in lines], [line['upstream'] for line in lines])


def read_accepted(path: str) -> list[Accepted]:
    with open(path, encoding='utf8') as file:
        rows = [line.rstrip('\n').split('\t') for line in file if line.strip() and not line.startswith('#')]
    return [Accepted(re.compile(pattern), reason, {'ends': True, 'continues': False}[then]) for pattern, then, reason in rows]


def replay(paths: Sequence[str], accepted: Sequence[Accepted]) -> list[bool]:
    """Plays all records at the same time. Returns for each whether Kontiki has upstream's results."""
    found = {path: read(path) for path in paths}
    # A record is replayed to its end.
    lasting = [row for row in accepted if not row.ends]
    with contextlib.ExitStack() as running:
        families = sorted({record.family for record in found.values()})
        servers = {family: running.enter_context(planes.start_kontiki(family)) for family in families}

        def check(path: str) -> bool:
            record = found[path]
            kontiki = servers[record.family](planes.new_name())
            outcome = lockstep.play(record.steps, Recording(record.upstream), kontiki, lasting, PATIENCE_SECONDS)
            if outcome.differences:
                print(describe(f'{path}: {record.about}', record.steps, outcome), flush=True)
            return not outcome.differences

        with ThreadPoolExecutor(64) as pool:
            return list(pool.map(check, paths))


def describe(title: str, steps: Sequence[Step], outcome: Outcome) -> str:
    count = len(outcome.upstream)
    lines = [f'step {count}: {json.dumps(steps[count - 1])}', *map(str, outcome.differences[:DIFFERENCES_SHOWN])]
    if len(outcome.differences) > DIFFERENCES_SHOWN:
        lines.append(f'and {len(outcome.differences) - DIFFERENCES_SHOWN} more')
    return '\n    '.join([title, *(line[:LINE_SHOWN] for line in lines)])
