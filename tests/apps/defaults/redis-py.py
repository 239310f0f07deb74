"""redis-py with no option set; tests/failover/test_defaults.py says how it runs."""

import json
import os
import sys

from redis import Redis, RedisError, Sentinel

addresses = [(host, port) for host, port in json.loads(os.environ["ADDRESSES"])]
access = {
    "password": os.environ["KVS_TOKEN"],
    "ssl": True,
    "ssl_ca_certs": os.environ["KVS_CA"],
}
if os.environ["WAY"] == "sentinel":
    redis = Sentinel(addresses, sentinel_kwargs=access).master_for("kvs", **access)
else:
    # A client from a URL would repeat no command.
    redis = Redis(*addresses[0], **access)


def send(form, commands):
    """Return the replies to the commands."""
    if form == "single":
        return [redis.execute_command(*commands[0])]
    pipeline = redis.pipeline(transaction=form == "transaction")
    for command in commands:
        pipeline.execute_command(*command)
    return pipeline.execute()


for line in sys.stdin:
    try:
        result = {"replies": send(*json.loads(line))}
    except RedisError as error:
        result = {"error": f"{type(error).__name__}: {error}"}
    print(json.dumps(result, default=bytes.decode), flush=True)
