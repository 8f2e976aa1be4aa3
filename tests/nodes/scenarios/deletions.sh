#!/bin/bash
# A tenant deletes 10 claims, and then 100. The node must not read all open volumes again after each of them.

python3 -B "$HERE/programs/neighbor.py"
