"""channels_redis and python-socketio pass messages to the users of another server."""

import asyncio

import socketio
from channels_redis.pubsub import RedisPubSubChannelLayer
from common import OTHER_URL, PATIENCE_S, URL
from redis import Redis

SENT = list(range(20))


async def _subscribed(channel):
    """Wait, since neither library waits for the reply to SUBSCRIBE."""
    while not Redis.from_url(OTHER_URL).pubsub_channels(channel):
        await asyncio.sleep(0.02)


async def _channels():
    here = RedisPubSubChannelLayer(hosts=[URL])
    there = RedisPubSubChannelLayer(hosts=[OTHER_URL])
    member = await there.new_channel()
    await there.group_add("room", member)
    await _subscribed("*room")
    for n in SENT:
        await here.group_send("room", {"type": "chat", "n": n})
    assert [(await there.receive(member))["n"] for _ in SENT] == SENT


async def _socketio():
    here = socketio.AsyncServer(client_manager=socketio.AsyncRedisManager(URL))
    there = socketio.AsyncServer(client_manager=socketio.AsyncRedisManager(OTHER_URL))
    # In place of a browser's connection.
    packets = asyncio.Queue()
    there.eio.send_packet = lambda _, packet: packets.put(packet.data)
    there.manager.initialize()
    await there.manager.connect("browser", "/")
    await _subscribed("socketio")
    for n in SENT:
        await here.emit("chat", n)
    assert [await packets.get() for _ in SENT] == [f'2["chat",{n}]' for n in SENT]


for check in _channels, _socketio:
    asyncio.run(asyncio.wait_for(check(), PATIENCE_S))
