#!/bin/bash
# Random operators take their volumes back, and a model says which data they must get. KONTIKI_SEEDS=7..7 repeats one.

python3 -B "$HERE/programs/operators.py" "${KONTIKI_SEEDS:-1..30}"
