"""A driver for ResourceClaims. Prints the calls."""

import wire


def answer(verb, claim):
    print(verb, claim.text(3))
    return {1: {1: claim.text(2), 2: {1: {2: "cards", 3: "card"}} if verb == "prepare" else {}}}


methods = {
    "NodePrepareResources": lambda request: answer("prepare", request.part(1)),
    "NodeUnprepareResources": lambda request: answer("unprepare", request.part(1)),
}
wire.run("DRAPlugin", "v1.DRAPlugin", "k8s.io.kubelet.pkg.apis.dra.v1.DRAPlugin", methods)
