"""The web UI after the loss of the host agent-0, which had the application in the namespace shop."""

import os

import browser
from browser import go, run, view

with browser.started() as page:
    page.open(run(os.environ["KONTIKI"], "ui"))
    advice = "kontiki volume recover --from-node agent-0"
    view(page, "lost-overview", "workloads are down", "The hook of the last backup has failed", advice)
    incidents = page.run("return [...document.querySelectorAll('.findings > li')].map((one) => one.innerText)")
    first = incidents[0]
    assert 0 < first.index("NodeNotReady") < first.index("shop/web") < first.index("VolumeLost"), incidents
    go(page, "workloads")
    view(page, "lost-workloads", "0 of 1 ready", "The node agent-0 does not answer")
    go(page, "claims")
    view(page, "lost-claims", "Node not ready", "agent-0")
    assert not page.errors()
