#!/bin/bash
# Random operators take their applications back, and a model says what they must get. KONTIKI_SEEDS=7..7 repeats one.

other_image
python3 -B "$HERE/programs/operators.py" "${KONTIKI_SEEDS:-1..30}"
