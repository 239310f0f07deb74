"""The simulator's line, under the name by which tests of links import it."""

from twisted_kvs.simulation.world.wire import Direction, Wire

__all__ = ["Direction", "Wire"]
