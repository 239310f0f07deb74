"""launchdarkly-server-sdk reads flags that a relay has stored; it calls no service."""

from common import OTHER_URL, URL
from ldclient import Config, Context, LDClient
from ldclient.feature_store import CacheConfig
from ldclient.integrations import Redis
from ldclient.versioned_data_kind import FEATURES


def _flag(version, colour):
    fixed = {"key": "colour", "on": False, "offVariation": 0, "salt": ""}
    return fixed | {"version": version, "variations": [colour]}


relay = Redis.new_feature_store(OTHER_URL)
relay.init({FEATURES: {"colour": _flag(1, "red")}})
store = Redis.new_feature_store(URL, caching=CacheConfig.disabled())
config = Config("no-key", feature_store=store, use_ldd=True, send_events=False)
with LDClient(config) as client:
    for version, colour, shown in (3, "green", "green"), (2, "older", "green"):
        relay.upsert(FEATURES, _flag(version, colour))
        assert client.variation("colour", Context.create("ada"), None) == shown
