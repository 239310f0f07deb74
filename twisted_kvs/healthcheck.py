"""
``python3 -m twisted_kvs.healthcheck``: runs the health check of a container.

This is the older name of ``twisted_kvs.service.healthcheck``.
"""

from __future__ import annotations

import sys

from twisted_kvs.service.healthcheck import main

if __name__ == "__main__":
    sys.exit(main())
