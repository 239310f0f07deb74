"""The numbers in docs/reference/limits.md are those of the code."""

from __future__ import annotations

import re

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs import slots
from twisted_kvs.commands import command, list_chunks, meter
from twisted_kvs.commands.families import consumer_groups
from twisted_kvs.commands.patterns import channel_names, globs
from twisted_kvs.commands.scripts import catalog, source
from twisted_kvs.commands.sequences import consumer_group, sequence
from twisted_kvs.commands.table import KEY_COMMANDS
from twisted_kvs.core import values
from twisted_kvs.core.crdt import draft
from twisted_kvs.core.keys import databases
from twisted_kvs.core.keys import validation as keys
from twisted_kvs.core.messages import requests
from twisted_kvs.core.messages.peer import REPLY_BYTES_MAX
from twisted_kvs.core.queries import listing
from twisted_kvs.core.replica.records import executed
from twisted_kvs.core.settings import MIB, Settings
from twisted_kvs.limits import admission, outbox
from twisted_kvs.lua import process
from twisted_kvs.requests import pubsub
from twisted_kvs.requests.queues import blocked
from twisted_kvs.resp import reader, tracing
from twisted_kvs.resp.commands import listings, multi, sessions, tracking
from twisted_kvs.resp.connection import connection as redis_connection
from twisted_kvs.resp.connection import input_memory as overload
from twisted_kvs.resp.subscriptions import channels
from twisted_kvs.resp.subscriptions.tracking import READ_MAX, TRACKED_BYTES_MAX
from twisted_kvs.web import client_api
from twisted_kvs.web.bulk import lines as bulk_lines
from twisted_kvs.web.messages import batches, commands, parsing
from twisted_kvs.web.port import connection as http_connection
from twisted_kvs.web.port import readers

from .pages import PROJECT

ROW = re.compile(r"^\| (.+?) \| (\d[\d,.]*) ?(KiB|MiB|ms)?", re.MULTILINE)
"""What is limited, and the number and the unit with which the next cell begins."""
UNITS = {"": 1, "KiB": 1024, "MiB": MIB, "ms": 0.001}
DEFAULTS = Settings()
LIMITS: dict[str, float] = {
    "groups": max(slots.COUNTS),
    "key over HTTP": keys.KEY_CODE_POINTS_MAX,
    "key of a Redis client": databases.NAME_BYTES_MAX,
    "databases": databases.DATABASES,
    "value": DEFAULTS.value_bytes_max,
    "highest `KVS_VALUE_BYTES_MAX`": values.VALUE_BYTES_MAX,
    "value written at `/kv-store/`": DEFAULTS.small_value_bytes_max,
    "`Content-Type` of a value": values.MEDIA_TYPE_MAX,
    "TTL over HTTP": requests.TTL_S_MAX,
    "hidden versions of a key in a backup": requests.HIDDEN_MAX,
    "elements of a list or stream in JSON": list_chunks.ELEMENTS_MAX,
    "name and content of an item": draft.BYTES_MAX,
    "elements of a list or stream": sequence.LENGTH_MAX,
    "consumer groups of a stream": consumer_group.GROUPS_MAX,
    "consumers of a group": consumer_group.CONSUMERS_MAX,
    "name of a group or consumer": consumer_group.NAME_BYTES_MAX,
    "entries of a stream in one `XREADGROUP`": consumer_groups.COUNT_MAX,
    "element of a list, or entry of a stream": sequence.ELEMENT_BYTES_MAX,
    "gaps in a list": sequence.GAPS_MAX,
    "blocked clients of a node": blocked.BLOCKED_MAX,
    "request line and headers": readers.HEAD_BYTES_MAX,
    "request body": DEFAULTS.body_bytes_max,
    "request body at `/kv-store/`": DEFAULTS.small_body_bytes_max,
    "fields in a body or query": parsing.FIELDS_MAX,
    "depth of JSON": parsing.JSON_DEPTH_MAX,
    "causal payload in a body": DEFAULTS.payload_bytes_max,
    "causal payload in a header or query": DEFAULTS.payload_header_bytes_max,
    "causal payloads in a request": client_api.TOKENS_MAX,
    "keys and folders in a page": requests.LISTED_MAX,
    "size of a page": listing.PAGE_BYTES_MAX,
    "keys that a list asks for by name": requests.KEYS_MAX,
    "writes in a batch": requests.WRITES_MAX,
    "body of a batch": batches.BODY_BYTES_MAX,
    "commands in a request": commands.COMMANDS_MAX,
    # The page rounds this one down to a tenth of a MiB.
    "line of a bulk load": bulk_lines.LINE_BYTES_MAX * 10 // MIB / 10 * MIB,
    "time for which an `Idempotency-Key` is remembered": executed.CLIENTS_S,
    "remembered requests with an `Idempotency-Key`": executed.REQUESTS_MAX,
    "arguments of a command": command.ARGUMENTS_MAX,
    "arguments of a command whose options decide where it runs": (
        command.UNPAUSED_ARGUMENTS_MAX
    ),
    "arguments of a blocking pop, or of a command without keys": (
        command.FEW_ARGUMENTS_MAX
    ),
    "keys that one command reads": READ_MAX,
    "size of a command or transaction": DEFAULTS.body_bytes_max,
    "commands in a transaction": multi.QUEUED_MAX,
    "watched keys": multi.WATCHED_MAX,
    "values that a command or transaction reads": REPLY_BYTES_MAX,
    "time of a large command": DEFAULTS.long_step_s,
    "memory of a large command": meter.MEMORY_BYTES_MAX,
    "work that cannot pause": meter.STEP_US_MAX / 1e6,
    "keys in a reply of `KEYS`": listings.LISTED_KEYS_MAX,
    "inline command": reader.LINE_BYTES_MAX,
    "entries of the slow log": tracing.SLOW_ENTRIES_MAX,
    "clients in `MONITOR`": tracing.MONITORS_MAX,
    "pattern": globs.PATTERN_BYTES_MAX,
    "pipeline whose replies are not read yet": (
        DEFAULTS.body_bytes_in_flight_max / overload.PIPELINE_SHARE
    ),
    "CPU time of a script": DEFAULTS.script_cpu_s,
    "memory of a script": process.LONG_MEMORY_BYTES,
    "source of a script": source.SOURCE_BYTES_MAX,
    "libraries of functions": catalog.LIBRARIES_MAX,
    "all libraries together": catalog.CATALOG_BYTES_MAX,
    "result of a script, or one of its commands": REPLY_BYTES_MAX,
    "message": DEFAULTS.small_value_bytes_max,
    "name of a channel": channel_names.NAME_BYTES_MAX,
    "channels and patterns of a client": channels.CHANNELS_MAX,
    "different channels at a node": channels.NAMES_MAX,
    "different patterns at a node": channels.PATTERNS_MAX,
    "messages queued for another node": pubsub.QUEUE_BYTES_MAX,
    "unread messages of a subscriber": redis_connection.MESSAGES_BYTES_MAX,
    "names that a node lists for `PUBSUB`": channels.LISTED_BYTES_MAX,
    "tracked keys at a node": TRACKED_BYTES_MAX,
    "prefixes of a tracking client": tracking.PREFIXES_MAX,
    "client connections": DEFAULTS.connections_max,
    "client requests in progress": DEFAULTS.requests_in_flight_max,
    "streams and subscribers": DEFAULTS.streams_max,
    "request bodies in memory": DEFAULTS.body_bytes_in_flight_max,
    "bulk loads in progress": admission.LOADS_MAX,
    "unread answers of a connection": http_connection.UNREAD_BYTES_MAX,
    "unread answers of all connections": admission.ANSWER_BYTES_MAX,
    "sending an HTTP request": http_connection.REQUEST_S,
    "receiving an answer, or the next piece of a stream": outbox.CLOSE_S,
    "idle HTTP connection": http_connection.IDLE_S,
    "sending a Redis command": redis_connection.COMMAND_S,
    "`WAIT`": sessions.WAIT_MAX_S,
    "Redis command at a busy node or a slow disk": DEFAULTS.redis_wait_s,
}


class LimitsPageTests(SynchronousTestCase):
    """Readers can rely on the page of limits."""

    def test_numbers(self) -> None:
        """The main limits on the page equal the constants and the default settings."""
        page = (PROJECT / "docs/reference/limits.md").read_text("utf-8")
        shown = {
            what: float(number.replace(",", "")) * UNITS[unit]
            for what, number, unit in ROW.findall(page)
        }
        wrong = {
            what: {"page": shown.get(what), "code": limit}
            for what, limit in LIMITS.items()
            if shown.get(what) != limit
        }
        self.assertEqual(wrong, {})

    def test_commands_with_fewer_arguments_are_named(self) -> None:
        """The page names each command with keys that takes only 100,000 arguments."""
        page = (PROJECT / "docs/reference/limits.md").read_text("utf-8")
        [row] = re.findall(r"(?m)^.* whose options decide where it runs .*", page)
        limited = {
            entry.name.upper()
            for entry in KEY_COMMANDS.values()
            if entry.arguments_max == command.UNPAUSED_ARGUMENTS_MAX
            and not entry.name.startswith("kvs.")  # Only nodes send these.
        }
        self.assertEqual(set(re.findall(r"`(\w+)`", row)), limited)
