"""
Tests with real nodes at distant sites.

They need root, iproute2 and ``/dev/net/tun``.  ``bench/sites.py`` uses the same
laboratory and measurements.
"""
