"""Starts the programs of one part, one after another, and collects their output."""

import os
import signal
import subprocess
import threading
from collections.abc import Mapping, Sequence
from typing import IO

# The exit codes that a shell reports for a program that it cannot start, and for one that a signal has ended.
NOT_EXECUTABLE = 126
NOT_FOUND = 127
SIGNALLED = 128


class Job:
    """With a niceness, the programs run in the background: they read no input, and only `stop` interrupts them."""

    def __init__(self, output: IO[bytes], niceness: int | None = None) -> None:
        self.output = output
        self.niceness = niceness

        # Another thread calls `stop`. The lock keeps a program from starting unnoticed at that moment.
        self.lock = threading.Lock()
        self.process: subprocess.Popen | None = None
        self.is_stopped = False

    def say(self, line: str) -> None:
        self.output.write(f'{line}\n'.encode())
        self.output.flush()

    def run(self, words: Sequence[str], environment: Mapping[str, str], folder: str, output: IO[bytes]) -> int:
        """Returns the exit code of the program."""
        with self.lock:
            if self.is_stopped:
                return SIGNALLED + signal.SIGINT

            try:
                process = self.start(words, environment, folder, output)
            except OSError as error:
                self.say(f'error: cannot start {words[0]}: {error.strerror}')
                return NOT_FOUND if isinstance(error, FileNotFoundError) else NOT_EXECUTABLE

            self.process = process

        code = process.wait()
        if code < 0:
            # The program could not say why it has ended.
            self.say(signal.strsignal(-code) or f'signal {-code}')
            return SIGNALLED - code

        return code

    def start(
        self, words: Sequence[str], environment: Mapping[str, str], folder: str, output: IO[bytes]
    ) -> subprocess.Popen:
        if self.niceness is None:
            return subprocess.Popen(words, env=environment, cwd=folder, stdout=output, stderr=output)

        return subprocess.Popen(
            ['nice', '-n', str(self.niceness), *words],
            env=environment,
            cwd=folder,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            # A new group lets `stop` reach all its processes. A new session would get its own share of the CPU.
            preexec_fn=os.setpgrp,
        )

    def stop(self) -> None:
        with self.lock:
            self.is_stopped = True
            if self.process and self.process.poll() is None:
                os.killpg(self.process.pid, signal.SIGINT)
