"""Says regularly how far a run has come. Only on a terminal do cargo and cargo-nextest draw their own progress."""

import contextlib
import re
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Generator, Sequence

from report import say

INTERVAL_SECONDS = 30
PASSED = re.compile(r'\s*PASS \[[^]]*\] \(\s*(\d+)/(\d+)\)')


@contextlib.contextmanager
def heartbeat(state: Callable[[], str]) -> Generator[None]:
    began = time.monotonic()
    ended = threading.Event()

    def beat() -> None:
        while not ended.wait(INTERVAL_SECONDS):
            say(f'== after {time.monotonic() - began:.0f} s: {state()}')

    threading.Thread(target=beat, daemon=True).start()
    try:
        yield
    finally:
        ended.set()


def run_counting(command: Sequence[str]) -> int:
    """Runs cargo-nextest, and prints a count in the place of thousands of lines about passed tests."""
    if sys.stderr.isatty():
        return subprocess.run(command).returncode

    state = 'the tests start'
    verbose = [*command, '--status-level=pass', '--show-progress=counter', '--color=never']
    with subprocess.Popen(verbose, stderr=subprocess.PIPE, errors='replace') as process, heartbeat(lambda: state):
        for line in process.stderr or ():
            if passed := PASSED.match(line):
                state = f'{passed[1]} of {passed[2]} tests have run'
            else:
                say(line.rstrip('\n'))
    return process.returncode
