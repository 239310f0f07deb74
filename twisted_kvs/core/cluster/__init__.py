"""The view of the members, their liveness, and the choice of gossip partners."""
