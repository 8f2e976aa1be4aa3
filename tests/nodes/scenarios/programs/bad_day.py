"""The web UI after the loss of the host agent-0, which had the application in the namespace shop."""

import os

import browser
from browser import go, run, view

with browser.started() as page:
    page.open(run(os.environ["KONTIKI"], "ui"))
    view(page, "lost-overview", "workloads are down", "A loss now would cost", "kontiki volume recover --from-node agent-0")
    incidents = page.run("return [...document.querySelectorAll('.findings > li')].map((one) => one.innerText)")
    assert 0 < incidents[0].index("NodeNotReady") < incidents[0].index("shop/web") < incidents[0].index("VolumeLost"), incidents
    go(page, "workloads")
    view(page, "lost-workloads", "0 of 1 ready", "The node agent-0 does not answer")
    go(page, "claims")
    view(page, "lost-claims", "Node not ready", "agent-0")
    assert not page.errors()
