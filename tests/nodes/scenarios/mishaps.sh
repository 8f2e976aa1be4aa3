#!/bin/bash
# Random operators take their data back while things go wrong, and exit code 0 must mean that the data is what the plan said.
# KONTIKI_SEEDS=7..7 repeats one.

python3 -B "$HERE/programs/mishaps.py" "${KONTIKI_SEEDS:-1..30}"
