"""The steps of a part run in order, with their variables, until one fails."""

import os
import tempfile
import threading
import unittest
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import IO
from unittest.mock import patch

from conditions import variable
from job import Job
from progress import INPUTS
from shorthands import run
from stages import STAGES
from steps import Command, Context, Needs, Step, StepError, WithDefault, WithVariables, run_steps


def transcript(*steps: Step, **variables: str) -> list[str]:
    """The output of the steps, followed by the exit code if one fails."""
    environment = {'PATH': os.environ['PATH'], **variables}

    with tempfile.TemporaryFile() as output:
        job = Job(output)
        try:
            run_steps(steps, Context(job, 'target', environment))
        except StepError as error:
            job.say(str(error))

        output.seek(0)
        return output.read().decode().splitlines()


class Steps(unittest.TestCase):
    def test_the_first_failure_ends_a_part(self) -> None:
        self.assertEqual(transcript(run('echo one'), run('false'), run('echo two')), ['one', 'exit code 1'])

    def test_a_command_can_pass_with_other_codes(self) -> None:
        self.assertEqual(transcript(Command('false', passing_codes=(0, 1)), run('echo next')), ['next'])

    def test_a_missing_program_fails_the_part(self) -> None:
        self.assertEqual(transcript(run('$target/missing'))[-1], 'exit code 127')

    def test_a_value_with_spaces_stays_one_word(self) -> None:
        print_words = run(r'printf "%s\n" $FOLDER/file ${EMPTY:-default} ${UNSET:-default}')

        self.assertEqual(transcript(print_words, FOLDER='a b', EMPTY=''), ['a b/file', 'default', 'default'])

    def test_a_variable_reaches_only_its_steps(self) -> None:
        show = run('printenv NAME')
        lines = transcript(WithVariables(show, NAME='inner'), show, WithVariables(show, NAME=None), NAME='outer')

        self.assertEqual(lines, ['inner', 'outer', 'exit code 1'])

    def test_a_default_replaces_only_an_empty_variable(self) -> None:
        show = WithDefault('NAME', '$FOLDER/built', run('printenv NAME'))

        self.assertEqual(transcript(show, FOLDER='cache'), ['cache/built'])
        self.assertEqual(transcript(show, FOLDER='cache', NAME=''), ['cache/built'])
        self.assertEqual(transcript(show, NAME='given'), ['given'])

    def test_a_skip_is_recorded_and_the_part_continues(self) -> None:
        steps = [Needs(variable('OLD'), run('echo old')), run('echo next')]

        with tempfile.NamedTemporaryFile('r') as skips:
            self.assertEqual(transcript(*steps, KONTIKI_SKIPS=skips.name, OLD='set'), ['old', 'next'])
            self.assertEqual(transcript(*steps, KONTIKI_SKIPS=skips.name), ['SKIPPED: OLD is not set', 'next'])
            self.assertEqual(skips.read(), 'SKIPPED: OLD is not set\n')

    def test_a_stopped_job_ends_its_program_and_starts_no_other(self) -> None:
        reader, writer = os.pipe()
        with open(reader, 'rb') as lines, open(writer, 'wb') as output:
            job = Job(output, niceness=0)
            # A program that is started in the background of a shell inherits that it ignores the signal.
            waiting = ['env', '--default-signal=INT', 'tail', '--lines=1', '--follow', __file__]
            thread = threading.Thread(target=job.run, args=(waiting, os.environ, '.', output))

            thread.start()
            lines.readline()
            job.stop()
            thread.join()

            self.assertEqual(lines.readline(), b'Interrupt\n')
            self.assertEqual(job.run(['true'], os.environ, '.', output), 130)


class RecordingJob(Job):
    """Keeps the words of the commands instead of starting them."""

    def __init__(self, output: IO[bytes]) -> None:
        super().__init__(output)
        self.words: list[str] = []

    def run(self, words: Sequence[str], environment: Mapping[str, str], folder: str, output: IO[bytes]) -> int:
        self.words += words
        output.write(b'Executable main.rs (program)\n')
        return 0


class Table(unittest.TestCase):
    def test_the_parts_name_variables_and_scripts_that_exist(self) -> None:
        """Most parts run only before a release, so a mistake in one would stay unnoticed for long."""
        inputs = dict.fromkeys([*INPUTS, 'KONTIKI_CACHE', 'PATH'], '/folder')
        repository = Path(__file__).parent / '../..'

        with tempfile.TemporaryFile() as output, patch.object(Needs, 'run', run_unconditionally):
            job = RecordingJob(output)
            for stage in STAGES:
                for part in stage.parts():
                    run_steps(part.steps, Context(job, 'target', inputs))

        scripts = {word for word in job.words if word.startswith(('.ci/', 'proto/', 'tests/'))}
        self.assertIn('tests/vm/run', scripts)
        for script in scripts:
            self.assertTrue((repository / script).is_file(), script)


def run_unconditionally(needs: Needs, context: Context) -> None:
    run_steps(needs.steps, context)
