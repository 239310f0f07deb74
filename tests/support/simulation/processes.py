"""One process of one replica, its clients and its messages, for ``replicas``."""

from __future__ import annotations

import random
from dataclasses import dataclass, field
from typing import Protocol

from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import Clock
from twisted.python.failure import Failure

from tests.support.storage.manual import ManualStorage
from twisted_kvs.cluster.listeners import EventListeners
from twisted_kvs.cluster.members import Members
from twisted_kvs.cluster.protocol import CommonProtocol
from twisted_kvs.core.causality import Name, VersionVector
from twisted_kvs.core.cluster.view import ReplicaCount, View
from twisted_kvs.core.formats.protocol import PROTOCOL_VERSION
from twisted_kvs.core.messages.peer import Delta, PeerAnswer, PeerRequest, Vectors
from twisted_kvs.core.payload import EMPTY_PAYLOAD, Payload
from twisted_kvs.core.replica.records.membership import fresh_state
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.replica.state import Commit
from twisted_kvs.core.settings import Settings
from twisted_kvs.core.versions import Version
from twisted_kvs.peers.api import Reply
from twisted_kvs.replication.catch_up.delta_receiver import DeltaReceiver
from twisted_kvs.replication.catch_up.delta_sender import DeltaSender
from twisted_kvs.replication.lost_writes import LostWrites
from twisted_kvs.replication.messaging.messenger import Messenger
from twisted_kvs.replication.messaging.polls import Polls
from twisted_kvs.replication.old_disks import OldDisks
from twisted_kvs.replication.own_standing import OwnStanding
from twisted_kvs.replication.primary import PrimaryOrder
from twisted_kvs.replication.replica_set import ReplicaSet
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.runtime.wall_clock import WallClock
from twisted_kvs.storage.committer import Committer

SETTINGS = Settings(delta_part_versions_max=2, fold_versions=1, value_bytes_max=64)


class World(Protocol):
    """
    The interface through which a process reaches the network and the other processes.
    """

    rng: random.Random
    clock: Clock
    names: list[Name]
    failures: list[Failure]

    def send(self, message: Message) -> None:
        """Put something on the network."""


@dataclass(slots=True)
class Message:
    """A message in flight; delivered in any order, any number of times, or never."""

    source: Process
    target: Name
    content: PeerRequest | Delta | PeerAnswer
    answered: Deferred[Reply] | None = None
    told: Vectors | None = None
    """What the source knew when it made a delta: its report (R12)."""


@dataclass(slots=True)
class Session:
    """A client, and the writes that its reads must reflect."""

    payload: Payload = EMPTY_PAYLOAD
    knows: VersionVector = field(default_factory=dict)
    """All that it has written and been shown, with their pasts."""
    waiting: tuple[Process, ...] = ()
    """The process that it waits for; a client does one thing at a time."""


class Process:
    """One process of one replica; also its ``PeerTransport``."""

    def __init__(self, world: World, name: Name, storage: ManualStorage) -> None:
        self.world = world
        self.name = name
        self.storage = storage
        self.dead = False
        self.rng = rng = random.Random(world.rng.getrandbits(64))
        fresh = fresh_state(View(), ReplicaCount(0, 3))
        stored = storage.open() or fresh
        self.replica = Replica(
            name=name,
            reader=storage,
            stored=stored,
            rng=rng,
            graves_min=SETTINGS.graves_min,
        )
        runtime = Runtime(
            me=name,
            boot_id=rng.getrandbits(64),
            settings=SETTINGS,
            clock=world.clock,
            wall_clock=WallClock(lambda: 0, world.clock.seconds),
            cpu_s=lambda: 0.0,
            rng=rng,
        )
        self.committer = Committer(
            self.replica,
            storage,
            stored=stored,
            settings=SETTINGS,
            clock=world.clock,
            rng=rng,
            on_commit=self._committed,
            on_rollback=lambda durable: None,
            fatal=self._fatal,
        )
        members = Members(runtime, self.replica)
        self.replica_set = replica_set = ReplicaSet(
            runtime, members, self.replica, self.committer
        )
        local = runtime, members, replica_set, self.replica, self.committer
        standing = OwnStanding(*local)
        lost_writes = LostWrites(*local, standing=standing)
        protocol = CommonProtocol(runtime, members, self.replica)
        primary_order = PrimaryOrder(*local[1:], standing)
        self.messenger = messenger = Messenger(
            *local,
            standing=standing,
            lost_writes=lost_writes,
            primary_order=primary_order,
            protocol=protocol,
            listeners=EventListeners(members, self.replica.event_records),
            transport=self,
        )
        self.sender = DeltaSender(
            runtime, members, replica_set, self.replica, storage, standing, lost_writes
        )
        self.receiver = DeltaReceiver(
            runtime,
            replica_set,
            self.replica,
            self.committer,
            standing,
            messenger=messenger,
            polls=Polls(runtime, members, messenger, lambda *_: Deferred()),
            lost_writes=lost_writes,
            old_disks=OldDisks(*local),
        )
        self.members = set(world.names)
        """The members whose reports it waits for before it forgets anything."""
        self.pushable: list[Version] = []

    def _committed(self, commit: Commit) -> None:
        self.pushable += commit.minted

    def _fatal(self, failure: Failure) -> None:
        self.world.failures.append(failure)

    def ask(
        self,
        peer: Name,
        request: PeerRequest,
        *,
        connect_s: float,
        total_s: float,
        version: int = PROTOCOL_VERSION,
    ) -> Deferred[Reply]:
        """Put a request on the network."""
        answered: Deferred[Reply] = Deferred()
        self.world.send(Message(self, peer, request, answered))
        return answered

    def close(self) -> Deferred[None]:
        """Nothing to close."""
        return succeed(None)

    def halt(self) -> None:
        """Kill the process."""
        self.dead = True
        self.committer.stop()
        self.sender.stop()
        self.storage.crash()
