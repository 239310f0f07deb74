"""Synapse (matrix-synapse) talks to its workers by pub/sub; this program plays one."""

import json
import os
import subprocess
import tempfile
import time
from pathlib import Path

import httpx
from redis import Redis

NAME, PATIENCE_S = "localhost", 120
host, port = os.environ["REDIS"].split(":")
own_host, own_port = os.environ["SPARE"].split(":")
os.chdir(tempfile.mkdtemp(dir="."))
listener = {"type": "http", "port": int(own_port), "bind_addresses": [own_host]}
settings = {
    "server_name": NAME,
    "redis": {"enabled": True, "host": host, "port": int(port)},
    "listeners": [{**listener, "resources": [{"names": ["client"]}]}],
    "database": {"name": "sqlite3", "args": {"database": ":memory:"}},
    "signing_key": "ed25519 test " + "A" * 43,
    "enable_registration": True,
    "enable_registration_without_verification": True,
    # It asks no other host.
    "report_stats": False,
    "trusted_key_servers": [],
    "federation_domain_whitelist": [],
}
Path("settings.yaml").write_text(json.dumps(settings), "utf-8")
worker = Redis.from_url(f"redis://{os.environ['OTHER']}")
channel = worker.pubsub(ignore_subscribe_messages=True)
channel.subscribe(NAME)


def hear(beginning: str, part: str = "") -> None:
    """Wait until Synapse publishes such a message."""
    until = time.monotonic() + PATIENCE_S
    while time.monotonic() < until and server.poll() is None:
        message = channel.get_message(timeout=1)
        text = message["data"].decode() if message else ""
        if text.startswith(beginning) and part in text:
            return
    raise AssertionError(f"no message {beginning} with {part}")


server = subprocess.Popen(["synapse_homeserver", "-c", "settings.yaml"])
try:
    hear("REPLICATE")
    client = httpx.Client(
        base_url=f"http://{own_host}:{own_port}/_matrix/client/v3",
        transport=httpx.HTTPTransport(retries=8),
        timeout=PATIENCE_S,
        trust_env=False,
    )
    user = {"username": "ada", "password": "secret", "auth": {"type": "m.login.dummy"}}
    token = client.post("/register", json=user).json()["access_token"]
    client.headers["Authorization"] = f"Bearer {token}"
    room = client.post("/createRoom", json={}).json()["room_id"]
    text = {"msgtype": "m.text", "body": "hello"}
    sent = client.put(f"/rooms/{room}/send/m.room.message/1", json=text)
    hear("RDATA events", sent.json()["event_id"])

    # A worker that starts asks where the streams are.
    assert worker.publish(NAME, "REPLICATE ") == 2
    hear("POSITION typing")
finally:
    server.kill()
