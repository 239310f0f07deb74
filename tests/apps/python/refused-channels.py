"""The default layer of channels_redis is a queue."""

import asyncio

from channels_redis.core import RedisChannelLayer
from common import URL


async def _main():
    layer = RedisChannelLayer(hosts=[URL])
    await layer.send("mail", {"type": "sent"})
    assert await layer.receive("mail") == {"type": "sent"}


asyncio.run(_main())
