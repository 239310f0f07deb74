"""
Lets head office change its shops without a visit.

A link's file only introduces a shop.  From the first contact on, the shop's setup is
what head office has stored for it (``shops.py``).  An operator changes it there
(``changes.py``), and the answer to the shop's next report carries it.  The shop stores
it, and follows it as far as its file allows (``follower.py``).  It takes new addresses
only after a proof (``router.py``).

This package does no I/O.  ``links/registry.py`` stores the setups at head office, and
``links/ends/setups.py`` in the shop.
"""
