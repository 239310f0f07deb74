"""
Tests with real nodes at distant sites; ``KVS_SITE_TESTS=1`` turns them on.

They need root, iproute2 and ``/dev/net/tun``.  ``bench/sites.py`` uses the same
laboratory and measurements.
"""
