"""
The members of the cluster, their liveness and roles, and view changes.

Rules: R15, roles; R16, view.
"""
