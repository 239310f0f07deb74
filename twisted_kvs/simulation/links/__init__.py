"""
Histories of links: a head office and its shops, each a whole ``Simulation``.

All ends share one clock.  Each has its own settings, network, monitor and faults, and
``visit`` chooses the end at which the operations of the other modes run::

    push_elements rule='orders' count=2; visit end='office'; kill node=n0; cut_line

Each shop runs the real service and dialler of a link, on a line of TCP in memory.  The
parameter ``shop`` of an operation is the index of a shop, and ``rule`` a name in
``testbed.RULES``.  The checkers are ``checks/link_*.py``.
"""
