"""Names of stages that earlier releases had. They keep working, and are not listed."""

from model import patterns

# Each stands for other names.
SYNONYMS = {
    'stories': 'kubectl manual command-line short-overload',
    'crashes': 'outages operations starts',
    'kill': 'crashes',
    'sim': 'simulator',
    'diff': 'recorded',
    'node': 'nodes',
    'seeds': 'more-seeds',
    'plane': 'control-plane',
    'storm': 'long-chaos',
    'planted': 'planted-bugs',
    'lost': 'damaged-files',
    'mutate': 'mutations',
    'settle': 'settled-states',
    'random': 'random-scenarios',
    'machine': 'long-vm',
    'swap': 'component-swap',
    'beyond': 'e2e-nodes-apps',
    'network': 'e2e-network',
    'rest': 'e2e-other',
    'witness': 'witness-scenario witness-page',
}

# Each selects tests of the present stages.
SELECTIONS = {
    'command-line': patterns('tests::server command_line:: dev:: imports::', 'tests::nodes local::'),
    'operations': patterns(
        'tests::nodes two_years:: cluster_nodes:: installed::',
        'tests::server cluster_network:: joining:: packages:: formats:: backups::',
    ),
    'health': patterns('tests::server health:: notifications::'),
    'returning': patterns('tests::server returning:: histories:: copies:: deletions::'),
    'starts': patterns('tests::nodes starting::'),
    'short-overload': patterns('tests::nodes overload::'),
    'short-control-plane': patterns('chaos::plane'),
    'short-chaos': patterns('tests::nodes chaos::mixed_'),
    'images': patterns('tests::nodes scenarios::images_are'),
    'witness-scenario': patterns('tests::nodes scenarios::witness_'),
}
