"""Increments a key until the input ends, and prints each result. Fails if a call fails, or doesn't count exactly once.

Arguments: the endpoints, and for a secured cluster the file of its authority and a token.
"""

import select
import sys

import synod

endpoints, *credentials = sys.argv[1:]
authority, token = credentials or (None, None)
with synod.Client(endpoints.split(","), timeout=60, tls=authority, token=token) as client:
    count = 0
    while not select.select([sys.stdin], [], [], 0.02)[0]:
        count += 1
        assert client.incr("counted-by-python") == count
        print(count, flush=True)
