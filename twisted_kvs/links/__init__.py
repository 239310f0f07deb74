"""
Links: exchange chosen keys and lists between two separate clusters.

A shop is a cluster of its own, often one node, that keeps working while its network
line is down.  Head office is the central cluster, which up to a thousand shops dial
over HTTP.  A link joins one shop to head office, and consists of rules.  Each rule
names one prefix or list, and carries it in one direction, from its source to its
target.  A mirror keeps a read-only copy of all keys with a prefix.  A queue moves the
elements of a list, each once and in order.  For the shop ``shop7``::

    rule              kind     in the shop      at head office
    --pull price:     mirror   price:*     <-   price:*
    --push sale:      mirror   sale:*      ->   shop7:sale:*
    --send orders     queue    orders      ->   orders
    --receive jobs    queue    jobs        <-   shop7:jobs

The shop's primary runs all rules, in both directions (``shop/``).  Head office only
answers (``office/``).  A rule sends the calls of ``calls/`` to its source and its
target, the two ends.  A call to head office passes ``shop/line/``, which fits it to a
slow line, then ``shop/dialling/`` and ``office/office.py``.  In both clusters,
``ends/`` answers it with ordinary reads and writes.  ``fleet/`` lets head office change
the rules of running shops.

Each rule has a record of its progress, in a key that begins with ``~link:``.  Each
write at a target also replaces that record, on the condition that it is unchanged.  So
the progress is stored with the data, and a late request or a second link fails.  The
state that a link keeps in memory only saves work.  ``mirrors/record.py`` and
``ends/queues.py`` show such records.

If an end may have lost data, as after a restore, the rule holds: it stops until an
operator chooses how to go on.

See ``docs/guide/shops.md`` and ``docs/reference/links.md``.
"""
