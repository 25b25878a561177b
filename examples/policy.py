#!/usr/bin/env python3
"""A policy for vm-autoscale: the largest use of the last 600 decisions, and a third more."""
import json
import sys
from collections import defaultdict, deque

seen = defaultdict(lambda: deque(maxlen=600))

for line in sys.stdin:
    question = json.loads(line)
    uses = seen[question["vm"], question["resource"]]
    uses.append(max(question["used"]))
    want = max(uses) * 4 / 3
    if question["short"] or uses[-1] >= question["allocation"] * 0.99:
        want = max(want, question["allocation"] * 2)
    elif want * 0.85 <= question["allocation"] <= want * 1.25:
        want = question["allocation"]  # A small difference is not worth a change.
    # The answer repeats the id. Without flush it would stay in Python's buffer.
    print(json.dumps({"id": question["id"], "want": want}), flush=True)
