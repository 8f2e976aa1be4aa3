"""The runner assigns every test to one stage, and chooses stages by change."""

import re
import unittest

import changed
from changed import Crate
from model import Pattern, Tier
from report import read_junit, summary
from stages import OWNERS, STAGES
from words import PARTS, UsageError, plan_of

FIRST = [stage.name for stage in STAGES if stage.tier is Tier.FIRST]


def crate(name: str, folder: str, uses: str = '', tests_use: str = '') -> Crate:
    return Crate(name, folder, frozenset(uses.split()), frozenset(tests_use.split()))


CRATES = [
    crate('kontiki', folder='', uses='nodeagent controllers'),
    crate('cron', folder='lib/cron/'),
    crate('controllers', folder='controllers/', uses='cron'),
    crate('nodeagent', folder='nodeagent/', tests_use='skipped'),
    crate('chaos', folder='chaos/', uses='controllers'),
    crate('skipped', folder='tests/skipped/'),
    crate('tests', folder='tests/', tests_use='skipped'),
]


def planned(words: str) -> list[str]:
    plan = plan_of(words.split())

    stages = [f'some tests of {one.stage.name}' if one.only else one.stage.name for one in plan.short]
    parts = [f'the part {part.name}' for _, part in plan.parts]
    return stages + parts


class Stages(unittest.TestCase):
    def test_the_narrowest_pattern_owns_a_test(self):
        for program, name, owner in [
            ('new-crate', 'a::b', 'unit'),
            ('tests::server', 'new_module::a', 'servers'),
            ('tests::server', 'clients::helm_3', 'kubectl'),
            ('tests::server', 'clients::python', 'clients'),
            ('tests::nodes', 'scenarios::witness_keeps', 'nodes'),
            ('tests::nodes', 'scenarios::acme_orders', 'acme'),
            ('nodeagent', 'volumes::datasets::tests::a', 'nodes'),
        ]:
            self.assertEqual(OWNERS.of(Pattern(program, name)), owner, name)

    def test_no_pattern_has_two_owners(self):
        self.assertEqual(len(dict(OWNERS.rows)), len(OWNERS.rows))

    def test_each_part_has_steps_and_its_own_name(self):
        parts = [part for stage in STAGES for part in stage.parts()]

        self.assertCountEqual([part.name for part in parts], PARTS)
        for part in parts:
            self.assertTrue(part.steps, part.name)

    def test_words_choose_stages_forms_and_tests(self):
        self.assertEqual(planned(''), FIRST)
        self.assertEqual(planned('') + planned('system'), [stage.name for stage in STAGES])
        self.assertEqual(planned('full simulator'), ['simulator', 'the part more-seeds', 'the part control-plane'])
        self.assertEqual(len(planned('full')), sum(1 + len(stage.long) for stage in STAGES))
        self.assertEqual(planned('servers joining::'), ['some tests of servers'])
        self.assertEqual(planned('servers long-chaos'), ['servers', 'the part long-chaos'])

        for wrong in ['nodez', 'full joining::', 'a_b)|all(']:
            self.assertRaises(UsageError, plan_of, wrong.split())


class Changes(unittest.TestCase):
    def check(self, file, expected):
        chosen, left_out = changed.choose([file], CRATES)
        self.assertEqual(' '.join(one.stage.name for one in chosen), expected, file)
        whole = {one.stage.name for one in chosen if not one.only}
        self.assertEqual(set(left_out), {stage.name for stage in STAGES} - whole, 'all else is named')
        return chosen, left_out

    def test_a_crate_affects_those_that_use_it(self):
        chosen, left_out = self.check('lib/cron/src/lib.rs', ' '.join(FIRST))
        self.assertEqual(re.findall(r'=(\w+)', chosen[1].only), ['chaos', 'controllers', 'cron', 'kontiki'])
        self.assertIn('./x test system', left_out['nodes'])
        self.check('nodeagent/src/a.rs', 'lint unit recorded kubectl servers nodes')
        self.check('src/cli/a.rs', 'lint unit recorded kubectl servers')

    def test_a_test_affects_its_stage(self):
        self.check('controllers/tests/a.rs', 'lint unit')
        self.check('tests/server/joining.rs', 'lint servers')
        self.check('tests/nodes/ha/load.rs', 'lint outages')
        self.check('tests/upstream/settle/quick.txt', 'lint recorded')
        self.check('tests/src/wait.rs', 'lint recorded kubectl servers')
        self.check('tests/skipped/src/lib.rs', 'lint unit recorded kubectl servers')

    def test_a_page_affects_the_manual(self):
        _, left_out = self.check('docs/operate/backup.md', 'lint manual')
        self.assertEqual(set(left_out.values()), {'not affected'})
        self.check('docs/internals/architecture.md', 'lint')

    def test_an_unknown_file_affects_everything(self):
        for file in ['Cargo.lock', '.ci/deps', 'tests/runner/model.py', 'new/file']:
            _, left_out = self.check(file, ' '.join(FIRST))
            self.assertNotIn('not affected', left_out.values())


class Report(unittest.TestCase):
    def test_a_failure_shows_its_message_and_how_to_repeat_it(self):
        frames = '   1: frame\n' * 100
        tests = read_junit(f"""<testsuites><testsuite>
            <testcase classname="cron" name="good" time="1"/>
            <testcase classname="tests::server" name="joining::bad" time="2"><failure type="test failure"/>
                <system-err>the reason\nstack backtrace:\n{frames}</system-err></testcase></testsuite></testsuites>""")
        text = summary([result for _, result in tests])
        for part in ['the reason', '1 of 1 FAILED', '1 passed', 'repeat: ./x test servers joining::bad']:
            self.assertIn(part, text)
