"""The results of a run, and the summary with which it ends."""

import sys
from collections.abc import Sequence
from dataclasses import dataclass
from xml.etree import ElementTree

from model import Pattern
from stages import OWNERS

# The end of a log of CI must have room for several failures. Their whole output stands further up.
MESSAGE_LINES_MAX = 40
MESSAGE_LINE_CHARACTERS_MAX = 400


@dataclass(frozen=True)
class Result:
    # The row of the summary: a stage, or a part of a long form.
    row: str
    name: str
    seconds: float
    # What `./x test` needs to run only this.
    words: str
    # None if it has passed.
    message: str | None


def say(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def read_junit(text: str) -> list[tuple[Pattern, Result]]:
    """The tests in a report of cargo-nextest."""
    results = []
    for case in ElementTree.fromstring(text).iter('testcase'):
        test = Pattern(case.attrib['classname'], case.attrib['name'])
        message = None
        if (failure := next((child for child in case if child.tag in ('failure', 'error')), None)) is not None:
            output = (case.findtext('system-out') or '') + (case.findtext('system-err') or '')
            message = f'{output.rstrip()}\n{failure.get("type")}'
        stage = OWNERS.of(test)
        name = f'{test.program} {test.prefix}'
        results.append((test, Result(stage, name, float(case.attrib['time']), f'{stage} {test.prefix}', message)))
    return results


def summary(results: Sequence[Result]) -> str:
    lines = []
    failed = [result for result in results if result.message is not None]
    for result in failed:
        last = without_backtraces(result.message or '')[-MESSAGE_LINES_MAX:]
        lines += ['', f'== FAILED: {result.name}', *(line[:MESSAGE_LINE_CHARACTERS_MAX] for line in last)]
    lines += ['', '== summary']
    for row in dict.fromkeys(result.row for result in results):
        own = [result for result in results if result.row == row]
        count = sum(result.message is not None for result in own)
        outcome = f'{count} of {len(own)} FAILED' if count else f'{len(own)} passed'
        longest = max(own, key=lambda result: result.seconds)
        lines.append(f'{row:<17}{outcome:>17}   longest {longest.seconds:4.0f} s  {longest.name[:80]}')
    lines += [f'repeat: ./x test {result.words}' for result in failed]
    return '\n'.join(lines)


def without_backtraces(message: str) -> list[str]:
    """With RUST_BACKTRACE, the frames would displace the message before them."""
    lines, is_frame = [], False
    for line in message.splitlines():
        is_frame = line.lower() == 'stack backtrace:' or (is_frame and line.startswith(' '))
        if not is_frame:
            lines.append(line)
    return lines
