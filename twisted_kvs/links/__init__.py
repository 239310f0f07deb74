"""
Links: a *shop*, which is a cluster of its own, dials its *head office*.

The shop's primary runs the link.  It mirrors prefixes (``mirrors/``) and moves lists
(``queues.py``) from a source to a target.  Each such prefix or list is a rule of the
link.  Source and target may each be the shop or head office: each is an ``End`` that
answers the calls of ``calls/``.  A call to head office passes ``line/``, which fits it
to the line, then ``dialling/`` and ``office.py``.  At both ends, ``ends/`` answers it.

Each write at a target also replaces a progress record (``Record``) there, on the
condition that the record is unchanged.  This stores the progress with the data, and
fences a second link and late requests.  What a link keeps in memory only saves work.

If an end may have lost data, the rule holds: it waits for an operator's choice.
"""
