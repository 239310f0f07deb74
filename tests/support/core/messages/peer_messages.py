"""Hypothesis strategies for what nodes say to each other."""

from __future__ import annotations

from hypothesis import strategies as st
from hypothesis.strategies import SearchStrategy

from tests.support import strategies as kvs
from twisted_kvs.core.causality import COUNTER_MAX
from twisted_kvs.core.cluster.gossip import DIGEST_BYTES
from twisted_kvs.core.messages.forwards import (
    DirectAnswer,
    DirectRead,
    Forward,
    Forwarded,
    ForwardGets,
    Get,
)
from twisted_kvs.core.messages.peer import (
    AnnounceView,
    AskReceipts,
    Call,
    Committed,
    CountSubscribers,
    Delta,
    Exchange,
    ExchangeAnswer,
    Header,
    HeldReceipts,
    Hello,
    HelloAnswer,
    Join,
    JoinAnswer,
    NextPart,
    PartAnswer,
    PeerAnswer,
    PeerRequest,
    Poll,
    Preload,
    PreloadAnswer,
    PreloadedPush,
    Publish,
    PublishAnswer,
    Pull,
    PullAnswer,
    Push,
    PushAnswer,
    RedisAddress,
    Refused,
    Served,
    ServedAnswer,
    SpeculativePush,
    Standing,
    SubscriberCounts,
    TryCommit,
    Vectors,
    ViewAnswer,
)
from twisted_kvs.core.messages.requests import (
    Executed,
    Operation,
    Ticket,
    Write,
)
from twisted_kvs.core.messages.results import (
    Entry,
    Listed,
    Read,
    Rejected,
    Result,
    WriteOutcome,
)
from twisted_kvs.core.messages.wire_options import WireOptions
from twisted_kvs.core.payload import Payload

NATURALS = st.integers(0, 3) | st.integers(0, COUNTER_MAX)
VECTORS = kvs.vectors().map(dict)
VERSIONS = kvs.histories(writes_max=4, keys=("k", "\u00e9/ "))
LIVE = st.dictionaries(
    kvs.KNOWN_ACTORS, st.lists(st.integers(1, 2**43 - 2), max_size=3), max_size=3
)
KEYS = st.text(st.characters(exclude_categories=["Cs"]), min_size=1, max_size=200)

TICKETS = st.builds(Ticket, st.just("10.0.0.1:8080"), NATURALS, NATURALS)
ETAGS = st.lists(st.text("0af*", max_size=3), max_size=2).map(tuple)


def headers() -> SearchStrategy[Header]:
    """Draw how a sender stands."""
    return st.builds(
        Header,
        actor=kvs.KNOWN_ACTORS,
        lamport=NATURALS,
        standing=st.sampled_from(Standing),
        holds_all=st.booleans(),
        digest=st.binary(min_size=DIGEST_BYTES, max_size=DIGEST_BYTES),
        live_hash=st.none() | st.integers(0, 2**64 - 1),
        ages_ms=st.dictionaries(kvs.KNOWN_NAMES, NATURALS, max_size=3),
        retired=st.sampled_from(["", "0123456789abcdef"]),
        wall_us=NATURALS,
        speaks=st.integers(1, 2**16),
        protocol=st.integers(1, 2**16),
        uses=NATURALS,
        redis=st.none() | st.builds(RedisAddress, name=st.none() | kvs.KNOWN_NAMES),
    )


def _executed() -> SearchStrategy[list[Executed]]:
    request = st.builds(
        Executed,
        id=st.text(st.characters(exclude_categories=["Cs"]), min_size=1, max_size=100),
        digest=st.binary(max_size=32),
        first=st.tuples(kvs.KNOWN_ACTORS, NATURALS),
        ts=NATURALS,
        statuses=st.lists(NATURALS, max_size=2),
    )
    return st.lists(request, max_size=2)


def _writes() -> SearchStrategy[Write]:
    return st.builds(
        Write,
        key=KEYS,
        value=st.none() | st.binary(min_size=1, max_size=50),
        expects=st.none() | ETAGS,
        checks_only=st.booleans(),
    )


def _options() -> SearchStrategy[WireOptions]:
    return st.builds(
        WireOptions,
        id=st.text("ab ", max_size=9),
        copies=st.integers(1, 3),
        unless=ETAGS,
        tried=st.lists(kvs.KNOWN_NAMES, max_size=2).map(tuple),
    )


def _vectors() -> SearchStrategy[Vectors]:
    return st.builds(
        Vectors,
        vv=VECTORS,
        clock=VECTORS,
        view=kvs.views().map(lambda view: view.entries),
        replica_count=st.none() | kvs.replica_counts(),
        retired=st.binary(max_size=9),
    )


def _deltas() -> SearchStrategy[Delta | None]:
    return st.none() | st.builds(
        Delta,
        base=VECTORS,
        claim=VECTORS,
        lamport=NATURALS,
        standing=st.sampled_from(Standing),
        versions=VERSIONS,
        session=NATURALS,
        floor=VECTORS,
        full=st.booleans(),
        executed=_executed(),
    )


def requests() -> SearchStrategy[PeerRequest]:
    """Draw requests of every kind."""
    return st.one_of(
        st.builds(Hello, headers()),
        st.builds(
            Exchange,
            header=headers(),
            vectors=_vectors(),
            delta=_deltas(),
            pull_me=st.booleans(),
            one_part=st.booleans(),
            wants=st.booleans(),
        ),
        st.builds(Pull, header=headers(), base=VECTORS, one_part=st.booleans()),
        st.builds(NextPart, session=NATURALS, index=NATURALS),
        st.builds(TryCommit),
        st.builds(Poll, NATURALS, st.builds(PullAnswer, headers(), _deltas())),
        st.builds(Push, lamport=NATURALS, versions=VERSIONS, executed=_executed()),
        st.builds(
            Forward,
            operation=st.sampled_from(Operation),
            writes=st.lists(_writes(), min_size=1, max_size=3).map(tuple),
            vector=VECTORS,
            lamport=NATURALS,
            upto=VECTORS,
            budget_ms=NATURALS,
            options=_options(),
        ),
        st.builds(
            ForwardGets,
            st.lists(
                st.builds(Get, KEYS, VECTORS, NATURALS, ETAGS, st.booleans()),
                min_size=1,
                max_size=3,
            ),
        ),
        st.builds(
            Publish,
            number=NATURALS,
            messages=st.lists(st.tuples(st.binary(), st.binary()), max_size=3),
            vector=VECTORS,
            lamport=NATURALS,
        ),
        st.builds(
            DirectRead, st.just("a"), VECTORS, NATURALS, st.lists(KEYS), st.just(())
        ),
        st.builds(CountSubscribers, names=st.lists(st.binary(), max_size=3)),
        st.builds(
            Served,
            st.lists(st.tuples(TICKETS, st.binary()), max_size=3),
            VECTORS,
            NATURALS,
        ),
        st.builds(AskReceipts, st.dictionaries(KEYS, st.floats(0, 100), max_size=3)),
        st.builds(Preload, NATURALS, KEYS, st.just(9), NATURALS, st.binary(min_size=1)),
        st.builds(
            PreloadedPush,
            lamport=NATURALS,
            versions=VERSIONS,
            tickets=st.dictionaries(NATURALS, NATURALS, max_size=3),
        ),
        st.builds(SpeculativePush, lamport=NATURALS, versions=VERSIONS),
        st.builds(Join, headers()),
        st.builds(
            AnnounceView,
            header=headers(),
            view=kvs.views().map(lambda view: view.entries),
            replica_count=kvs.replica_counts(),
            dead=st.lists(kvs.KNOWN_NAMES, max_size=3),
        ),
    )


def _results() -> SearchStrategy[Result]:
    payloads = st.builds(Payload, VECTORS, NATURALS)
    entries = st.lists(st.builds(Entry, KEYS, st.none() | st.binary()), max_size=3)
    return st.one_of(
        st.builds(
            Read,
            version=VERSIONS.map(lambda some: some[0] if some else None),
            siblings=NATURALS,
            payload=payloads,
        ),
        st.builds(Listed, entries=entries, payload=payloads),
        st.builds(
            WriteOutcome,
            executed=_executed().map(lambda some: some[0] if some else None),
            payload=payloads,
        ),
        st.builds(Rejected, payload=payloads),
    )


def answers() -> SearchStrategy[PeerAnswer]:
    """Draw answers of every kind."""
    return st.one_of(
        st.builds(HelloAnswer, headers(), st.none() | _vectors()),
        st.builds(
            ExchangeAnswer, header=headers(), vectors=_vectors(), delta=_deltas()
        ),
        st.builds(PullAnswer, headers(), _deltas()),
        st.builds(PartAnswer, versions=VERSIONS, more=st.booleans(), live=LIVE),
        st.builds(Committed),
        st.builds(Call, NATURALS, st.builds(Pull, header=headers(), base=VECTORS)),
        st.builds(PushAnswer, VECTORS),
        st.builds(DirectAnswer, VECTORS, NATURALS, st.lists(st.binary())),
        st.builds(Forwarded, NATURALS, st.lists(st.none() | _results(), max_size=3)),
        st.builds(ViewAnswer, headers()),
        st.builds(JoinAnswer, headers()),
        st.builds(ServedAnswer, NATURALS),
        st.builds(PreloadAnswer),
        st.builds(HeldReceipts, st.lists(KEYS, max_size=3)),
        st.builds(PublishAnswer, st.lists(NATURALS, max_size=3)),
        st.builds(SubscriberCounts, st.dictionaries(st.binary(), NATURALS, max_size=3)),
        st.builds(Refused, st.integers(400, 599), st.text(max_size=20)),
    )
