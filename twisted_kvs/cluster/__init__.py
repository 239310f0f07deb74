"""
The members of the cluster, their liveness and roles, and view changes (R15, R16).

Rules: R15, roles; R16, view.
"""
