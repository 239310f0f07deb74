"""
A client of Redis Cluster that writes keys and reads them back, until it is killed.

Arguments: ``redis-py`` or ``glide``, the host and port of one node, and the keys.  It
uses ``KVS_TOKEN`` and ``KVS_CA`` if they are set.  Each round prints when it began and
ended, in monotonic seconds, and "ok", "missed" or an error.
"""

import asyncio
import os
import sys
import time
from itertools import count
from pathlib import Path

import glide
from redis import RedisCluster

PAUSE_S = 0.02
TOKEN, CA = os.environ.get("KVS_TOKEN"), os.environ.get("KVS_CA")


async def _redis_py(host, port):
    tls = {"ssl": True, "ssl_ca_certs": CA} if CA else {}
    client = RedisCluster(
        host, port, socket_timeout=1, socket_connect_timeout=1, password=TOKEN, **tls
    )

    async def write_and_read(key, value):
        client.set(key, value)
        return client.get(key)

    return write_and_read


async def _glide(host, port):
    glide.Logger.set_logger_config(glide.LogLevel.OFF)
    tls = CA and glide.TlsAdvancedConfiguration(root_pem_cacerts=Path(CA).read_bytes())
    client = await glide.GlideClusterClient.create(
        glide.GlideClusterClientConfiguration(
            [glide.NodeAddress(host, port)],
            request_timeout=1000,
            use_tls=bool(CA),
            credentials=TOKEN and glide.ServerCredentials(TOKEN),
            advanced_config=glide.AdvancedGlideClusterClientConfiguration(
                tls_config=tls
            ),
        )
    )

    async def write_and_read(key, value):
        await client.set(key, value)
        return await client.get(key)

    return write_and_read


async def _main(library, host, port, *keys):
    connect = {"redis-py": _redis_py, "glide": _glide}[library]
    write_and_read = await connect(host, int(port))
    for number in count():
        value, began = b"%d" % number, time.monotonic()
        try:
            found = {await write_and_read(key, value) for key in keys}
            outcome = "ok" if found == {value} else "missed"
        except Exception as error:
            outcome = repr(error)
        print(began, time.monotonic(), outcome, flush=True)
        await asyncio.sleep(PAUSE_S)


asyncio.run(_main(*sys.argv[1:]))
