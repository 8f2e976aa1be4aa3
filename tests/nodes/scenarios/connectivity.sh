#!/bin/bash
# `kontiki check cluster` between a server and agent-0. Other scripts source this one, so that it needs no cluster of its own.

checks() { "$KONTIKI" check cluster --quiet "$@"; }
leftovers() { kubectl get namespaces,pods,services -A -l kontiki.local/check -o name; }
# failed ARGUMENT…: prints node, step and peers of each failure, and the exit code.
failed() {
    local code=0
    checks -o json "$@" >check.json 2>/dev/null || code=$?
    python3 -c 'import json
for one in json.load(open("check.json")):
    if one["result"] == "fail": print(one["node"], one["check"], *one.get("peers", []), sep=":", end=" ")'
    echo "$code"
}

kubectl taint node agent-0 dedicated=check:NoExecute >/dev/null
shows 'ok    agent-0: a pod resolved names and reached Services*ok    server-0: a pod resolved names*' ends 0 checks
kubectl taint node agent-0 dedicated- >/dev/null
[ -z "$(leftovers)" ]
shows '*no such node in this cluster: other*' ends 6 checks --node other

# A firewall on agent-0 drops the packets to and from the pods of other nodes, and the queries of its own. IPVS translates the port
# of a query only after the firewall has seen it.
on agent-0 nft -f - <<'END'
table inet broken {
    chain forward { type filter hook forward priority -10; iifname != "cni0" tcp dport 8080 drop; oifname != "cni0" tcp dport 8080 drop; }
    chain input { type filter hook input priority -10; iifname "cni0" udp dport { 53, 10053 } drop; }
}
END
# The pods cannot succeed, so this command still runs when the signal arrives.
"$KONTIKI" check cluster --quiet --retry 300 2>/dev/null &
shows 'agent-0:network:server-0 agent-0:dns server-0:network:agent-0 3' failed --retry 2
shows '*pod/ask-0*' leftovers
kill -TERM $!
wait $! && code=0 || code=$?
[ "$code" = 130 ]
[ -z "$(leftovers)" ]
on agent-0 nft delete table inet broken
