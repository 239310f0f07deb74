"""The default layer of channels_redis; a job is a message, and cannot be delayed."""

import asyncio
import os

from channels_redis.core import RedisChannelLayer
from common import URL, main, note

# The default timeout of redis-py 8 ends an idle receiver, also with Redis.
layer = RedisChannelLayer(hosts=[f"{URL}?socket_timeout=30"])
# One for each worker: two receivers of a channel get messages twice, also from Redis.
CHANNEL = os.environ["REDIS"].replace(":", "-")


async def _work():
    while True:
        message = await layer.receive(CHANNEL)
        await asyncio.to_thread(note, message["name"])


with asyncio.Runner() as runner:
    main(
        lambda: runner.run(_work()),
        lambda name, _: runner.run(layer.send(CHANNEL, {"type": "job", "name": name})),
    )
