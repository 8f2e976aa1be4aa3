"""The stages of `./x test`. A new test needs an entry only if it does not belong with the others of its program."""

from model import Owners, Part, Stage, Tier, patterns

# fmt: off
STAGES = (
    Stage(
        'lint', Tier.FIRST, 'formatting, lints, dependency and repository rules', '', ('2 min', '1 min'),
        installs='lint',
        tests=patterns('tests::tidy', 'tests::nodes docs::page'),
        commands=(Part('linters', 'rustfmt, clippy, cargo-deny, and the linters of Python and shell'),),
        long=(Part('tables', 'the tables of proto/k8s against the source tree in KUBERNETES_SOURCE'),),
    ),
    Stage(
        'unit', Tier.FIRST, 'the tests of each crate, and the fuzzing corpus', '', ('4 min', 'hours'),
        tests=patterns('*'),
        long=(
            Part('short-paths', 'many more seeds that compare the short paths of a write with the plain ones'),
            Part('volume-seeds', '100 random trees through backups and moves, and 3,000 seeds of their model'),
            Part('mutations', '100,000 mutations of each fuzzing input'),
            Part('growth', 'ten minutes of each generator of inputs that grow'),
            Part('instructions', 'no request of the benchmark takes 5 % more instructions than recorded'),
        ),
    ),
    Stage(
        'simulator', Tier.FIRST, 'the store and the control plane under simulated faults', '', ('5 min', 'hours'),
        tests=patterns('chaos::plane'),
        commands=(
            Part('store-seeds', '2,500 seeds of the store, or those in KONTIKI_SEEDS', patterns('chaos::simulator')),
        ),
        long=(
            Part('more-seeds', '47,500 further seeds of the store'),
            Part('control-plane', '2,000 seeds of the control plane'),
        ),
    ),
    Stage(
        'recorded', Tier.FIRST, "upstream's recorded answers and settled states", '', ('1 min', 'hours'),
        tests=patterns('tests::upstream replayed::'),
        long=(
            Part('settled-states', "all states in which upstream's controllers and scheduler settle"),
            Part('random-scenarios', 'the seeds in KONTIKI_RANDOM_SEEDS (1..500) beside the programs in UPSTREAM'),
            Part('fields', 'every field of every kind, beside the programs in UPSTREAM'),
        ),
        files=('tests/upstream/recorded/', 'tests/upstream/settle/', 'tests/upstream/random/', 'proto/k8s/generate/'),
    ),
    Stage(
        'kubectl', Tier.FIRST, 'kubectl, helm and the commands of kontiki; with root, a node', '', ('2 min', '10 min'),
        tests=patterns(
            'tests::nodes stories::stories_without stories::stories_on_upstream stories::the_',
            'tests::server command_line:: dev:: imports:: clients::helm clients::kube_rs',
        ),
        long=(Part('import', 'the import of 100,000 objects'),),
        files=('examples/web/', 'examples/images/'),
    ),
    Stage(
        'servers', Tier.FIRST, 'clusters of servers: crashes, joining, backups, restores', 'user namespaces, ip',
        ('3 min', '1 h'),
        tests=patterns('tests::server', 'tests::nodes kill9::nothing_ starting::lost:: starting::manifests::'),
        long=(
            Part('histories', '2,000 random histories that are taken back, and the fixed ones with every command'),
            Part('damaged-files', 'each damage to each file of a data directory'),
        ),
    ),
    Stage(
        'nodes', Tier.SYSTEM, 'pods, volumes, images, keys and the witness on local clusters', 'containerd',
        ('12 min', '2 h'),
        installs='plugins operate',
        tests=patterns(
            'tests::nodes',
            'tests::server notifications::alertmanager_',
            'nodeagent::rig',
            'nodeagent::fake volumes_are_set_up_and_removed',
            'nodeagent volumes::copies::tests::',
            'volume-data tests::clones:: tests::backups::restic_ tests::repositories::a_prune_frees_',
            'benches::bin/benches scale::the_work_',
        ),
        long=(
            Part('streams', 'slow readers of exec, attach, cp, port-forward and logs'),
            Part('troubles', 'the status names the cause for each row of troubleshooting.md',
                 patterns('tests::nodes scenarios::troubles::every_server')),
            Part('way-back', '30 seeds of an operator who changes, deletes and restores an application',
                 patterns('tests::nodes scenarios::random_operators')),
            Part('host-disks', 'the scenarios of volumes on ext4, xfs and btrfs, nearly full, without loop devices'),
            Part('runtime', 'containerd 2 from the folder CONTAINERD, and an installation on that in CONTAINERD_1_7'),
            Part('soak', '90 minutes of churn, backups and moves, in which nothing may leak'),
        ),
        files=('nodeagent/', 'ops/local/', 'ops/volumes/', 'ops/images/', 'ops/distribution/', 'lib/volume-data/',
               'examples/'),
    ),
    Stage(
        'packets', Tier.SYSTEM, 'packets through Services, policies, load balancers and Ingresses', 'containerd, nginx',
        ('4 min', '5 min'),
        installs='network',
        tests=patterns(
            'tests::nodes scenarios::network_ cluster_nodes::',
            'tests::server cluster_network::',
            'netproxy::packets',
            'netproxy::routes',
            'ingress proxy::tests::nginx::nginx_',
        ),
        long=(Part('acme', 'certificates from Pebble for three servers', patterns('tests::nodes scenarios::acme_')),),
        files=('netproxy/',),
    ),
    Stage(
        'outages', Tier.SYSTEM, 'power cuts, full disks, lost hosts, overload, two years', 'loop devices',
        ('5 min', '30 min'),
        tests=patterns(
            'tests::nodes kill9:: ha:: overload:: two_years:: starting::',
            'tests::server powercut:: health::a_full_disk',
        ),
        long=(
            Part('overload', 'a minute of the worst writes, reads, streams and ingress requests'),
            Part('ha', 'each fault on each kind of host, and a restart of all hosts, under load'),
        ),
        files=('raft-store/',),
    ),
    Stage(
        'manual', Tier.SYSTEM, 'the commands of the manual, installations and packages', 'PostgreSQL, Go',
        ('7 min', '2 h'),
        installs='operate hosts package',
        tests=patterns('tests::nodes docs:: installed::', 'tests::server packages::'),
        long=(
            Part('database', 'the page on which PostgreSQL survives a mistake, a move, a lost host and a lost cluster'),
            Part('dropped-table', 'the page on which one server gets a table back'),
            Part('rehearsal', 'the page on which a chart with a database is upgraded on a copy of a cluster'),
            Part('no-registry', 'the page on which images of Docker and Podman are pushed'),
            Part('witness-page', 'the page on two servers and a witness'),
            Part('hosts', 'all profiles of hosts, and an installation whose pod fails'),
            Part('install', '`cargo install` from a clone, outside the checkout'),
            Part('upgrade', 'upgrades with failures, with a witness, and under load from the program in OLD',
                 patterns('tests::server upgrade::')),
        ),
        files=('README.md', 'docs/start/', 'docs/operate/', 'docs/reference/', 'packaging/', 'ops/host/', 'examples/'),
    ),
    Stage(
        'clients', Tier.SYSTEM, 'Go, Python, JavaScript, older kubectls, and the web page', 'Go, npm, Chromium',
        ('6 min', '1 h'),
        installs='clients page operate',
        tests=patterns(
            'tests::server clients::',
            'tests::nodes scenarios::the_page stories::stories_with_older',
            'schema::ownership upstream::',
        ),
        commands=(Part('other-linters', 'go vet, eslint and tsc'),),
        long=(
            Part('next-clients', 'kubectl and client-go of the next release, with the preview',
                 patterns('tests::nodes stories::next_', 'tests::server clients::next_')),
            Part('page', 'the web page with 5,000 pods'),
            Part('projects', 'published operators and manifests from the folder PROJECTS',
                 patterns('tests::upstream projects::')),
            Part('add-ons', 'Prometheus, Argo CD and Traefik in pods; with PROJECTS their charts, and further add-ons',
                 patterns('tests::nodes scenarios::addons::')),
        ),
        files=('apiserver/ui/',),
    ),
    Stage(
        'vm', Tier.SYSTEM, "IPVS, systemd and the .deb on Debian's kernel", 'QEMU', ('10 min', 'hours'),
        installs='vm machine package',
        commands=(
            Part('vm-hosts', 'two hosts that are installed from the package'),
            Part('vm-kernel', 'packets through IPVS, and pods under systemd with cgroup v2'),
            Part('vm-proxy', 'two seeds of generated Services: IPVS mode equals nftables mode, and keeps the rules'),
        ),
        long=(
            Part('long-vm', "the long story, and upstream's tests of sig-network from the folder UPSTREAM"),
            Part('proxy-seeds', '60 seeds of generated Services, and ten beside the kube-proxy in UPSTREAM'),
            Part('vm-scenarios', 'the scenarios of the stage `packets` in IPVS mode'),
            Part('vm-k3s', 'the import of k3s with Traefik in IPVS mode; with 0.4.0 in OLD, the end of its lock-out'),
            Part('metallb', 'MetalLB from the folder PROJECTS in IPVS mode'),
            Part('vm-node', 'the tests in UPSTREAM that need cgroup v2, systemd or a real host, on containerd 2'),
            Part('small-host', 'the short story on a machine with 1 GiB of memory'),
            Part('vm-disks', 'late and absent disks, a snapshot and a power cut, on Debian 12 and on 13 with SELinux'),
            Part('nfs', 'a shared volume whose server goes away; with PROJECTS also through csi-driver-nfs'),
            Part('calico', 'pods, Services and policies with Calico from the folder PROJECTS'),
            Part('longhorn', 'a replicated volume that follows its pod, with Longhorn from the folder PROJECTS'),
            Part('arm64', 'the program for arm64 under an emulator'),
            Part('arm64-node', 'the short story on an emulated machine with arm64'),
        ),
        files=('tests/vm/', 'tests/proxy/', 'packaging/', 'netproxy/src/kernel', 'netproxy/src/compile',
               'netproxy/src/model', 'netproxy/src/plane', 'netproxy/tests/packets/', 'nodeagent/tests/rig/'),
    ),
    Stage(
        'chaos', Tier.SYSTEM, 'faults on real clusters: mixed, with a witness, with volumes', 'loop devices',
        ('6 min', '2 h'),
        installs='network',
        tests=patterns('tests::nodes chaos::'),
        long=(
            Part('long-chaos', 'thirty minutes of all faults, and the control run on the programs in UPSTREAM'),
            Part('witness-chaos', 'with a witness, two minutes of lost leaders and ten of all faults'),
            Part('volume-chaos', 'ten minutes of faults during backups, moves and restores of volumes'),
            Part('status-chaos', 'each lasting fault, until the status of every server names it'),
            Part('outage-chaos', 'each fault of the host of an application, until a notification names both'),
            Part('incidents', 'an hour of ordinary work sends nothing, and each outage of an application is sent',
                 patterns('tests::nodes scenarios::incidents_')),
            Part('planted-bugs', 'the checks find their bugs on a real cluster', patterns('chaos::planted')),
        ),
        files=('chaos/suite/',),
    ),
    Stage(
        'upstream', Tier.SYSTEM, "components in separate processes; long: upstream's suites", 'containerd',
        ('1 min', 'a day'),
        tests=patterns('tests::upstream swap::all_components_run_in_processes_of_their_own'),
        long=(
            Part('component-swap', "each of upstream's components in the place of ours, and the reverse",
                 patterns('tests::upstream swap::')),
            Part('real-imports', 'clusters of kubeadm and k3s are migrated as the report says'),
            Part('conformance', "upstream's conformance tests, twice on five hosts"),
            Part('e2e-nodes-apps', "upstream's other tests of nodes, sig-apps and sig-scheduling"),
            Part('e2e-network', "upstream's tests of sig-network, with two address families and with IPv6"),
            Part('e2e-preview', "upstream's tests of the features of the preview, with the containerd 2 in CONTAINERD"),
            Part('e2e-other', 'the other e2e tests that are known to pass, with the containerd 2 in CONTAINERD'),
        ),
    ),
)
# fmt: on

BY_NAME = {stage.name: stage for stage in STAGES}
OWNERS = Owners(STAGES)
