"""
Lets head office change its shops without a visit.

A link's file only introduces a shop.  From the first contact on, head office stores the
shop's setup: its rules, addresses and CA (``fleet/shops.py``).  An operator changes it
there (``fleet/changes.py``), and the answer to the shop's next status report carries
it.  The shop stores it, and follows it as far as its file allows (``follower.py``).  It
takes a new address only after that has proved to be head office (``shop/router.py``).

The changes also apply to the files that connect later (``edits.py``), and the addresses
follow head office's members (``addresses.py``).

This package does no I/O.  ``links/office/registry.py`` stores the setups at head
office, and ``links/ends/setups.py`` in the shop.
"""
