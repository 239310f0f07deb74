"""The table of all Redis commands: those with keys, and those of this package."""

from __future__ import annotations

from functools import partial
from typing import Any

from twisted_kvs.commands.command import Command, Runs, Trait, by_name
from twisted_kvs.commands.replies import Reply
from twisted_kvs.commands.table import KEY_COMMANDS
from twisted_kvs.metrics import Kind
from twisted_kvs.resp.client import Later, RedisClient

from . import (
    cluster,
    connection,
    introspection,
    listings,
    multi,
    publish,
    report,
    scripts,
    sentinel,
    server,
    sessions,
    tracing,
)
from .subscriptions import subscribe, unsubscribe

_SUBSCRIBING = Runs.SUBSCRIBED | Runs.WAITING
_OF_CLIENTS: dict[bytes, Command[RedisClient, Reply | Later]] = by_name(
    Command("ping", -1, connection.ping, runs=Runs.SUBSCRIBED),
    Command("echo", 2, connection.echo),
    Command("auth", -2, connection.auth, runs=Runs.BEFORE_LOGIN),
    Command("hello", -1, connection.hello, runs=Runs.BEFORE_LOGIN),
    Command("select", 2, connection.select),
    Command("client", -2, connection.client_),
    Command("quit", -1, connection.quit_, runs=Runs.ALWAYS),
    Command("reset", 1, connection.reset, runs=Runs.ALWAYS),
    Command("multi", 1, multi.multi, runs=Runs.IN_MULTI),
    Command("exec", 1, multi.execute, Kind.BATCH, runs=Runs.IN_MULTI),
    Command("discard", 1, multi.discard, runs=Runs.IN_MULTI),
    Command("watch", -2, multi.watch, runs=Runs.IN_MULTI),
    Command("unwatch", 1, multi.unwatch),
    Command("scan", -2, listings.scan, Kind.LIST),
    Command("keys", 2, listings.keys, Kind.LIST),
    Command("dbsize", 1, listings.dbsize, Kind.LIST),
    Command("randomkey", 1, listings.randomkey, Kind.LIST),
    Command("flushdb", -1, listings.flush, Kind.BATCH),
    Command("flushall", -1, partial(listings.flush, everywhere=True), Kind.BATCH),
    Command("subscribe", -2, subscribe, runs=_SUBSCRIBING),
    Command("psubscribe", -2, partial(subscribe, pattern=True), runs=_SUBSCRIBING),
    Command("unsubscribe", -1, unsubscribe, runs=Runs.SUBSCRIBED),
    Command(
        "punsubscribe", -1, partial(unsubscribe, pattern=True), runs=Runs.SUBSCRIBED
    ),
    Command("ssubscribe", -2, subscribe, runs=_SUBSCRIBING),
    Command("sunsubscribe", -1, unsubscribe, runs=Runs.SUBSCRIBED),
    Command("publish", 3, publish.publish),
    Command("spublish", 3, publish.publish),
    Command("pubsub", -2, publish.pubsub, traits=Trait.MANY_KEYS),
    Command("script", -2, scripts.script),
    Command("function", -2, scripts.function, Kind.BATCH),
    Command("time", 1, server.time),
    Command("info", -1, report.info),
    Command("slowlog", -2, tracing.slowlog),
    Command("monitor", 1, tracing.monitor, runs=Runs.WAITING),
    Command("latency", -2, server.latency),
    Command("config", -2, server.config),
    Command("command", -1, introspection.command, traits=Trait.MANY_KEYS),
    Command("sentinel", -2, sentinel.sentinel),
    Command("cluster", -2, cluster.cluster),
    Command("asking", 1, cluster.asking),
    Command("role", 1, sentinel.role),
    Command("wait", 3, sessions.wait, runs=Runs.WAITING),
    Command("waitaof", 4, sessions.wait_aof, runs=Runs.WAITING),
    Command("kvs.session", -1, sessions.move_session, runs=Runs.WAITING),
    Command("readonly", 1, partial(sessions.set_readonly, readonly=True)),
    Command("readwrite", 1, partial(sessions.set_readonly, readonly=False)),
)
COMMANDS: dict[bytes, Command[Any, Any]] = {**KEY_COMMANDS, **_OF_CLIENTS}
