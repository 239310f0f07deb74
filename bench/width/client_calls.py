"""
The calls of the Python client in the family ``tools``; arguments: NAME KEYS COUNT.

It runs with the client of another checkout too, so it imports nothing of ``bench``.
"""

from __future__ import annotations

import os
import sys

from twisted_kvs.client import Client

BATCH = 500


def main(name: str, keys: int, count: int) -> None:
    """Make the calls, and print what must be equal at all stores."""
    names = [f"a/{number % keys}" for number in range(count)]
    with Client(os.environ["KVS_NODE"]) as client:
        if name == "batch":
            for at in range(0, count, BATCH):
                with client.batch() as batch:
                    for key in names[at : at + BATCH]:
                        batch.put(key, "v" * 100)
        elif name == "get":
            print([client.get(key) for key in names])
        elif name == "get_many":
            print(len(client.get_many(names)))
        else:
            print(len(list(client.items())))


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]), int(sys.argv[3]))
