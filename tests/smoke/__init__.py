"""The gate's tests with real nodes.  Each must pass on a busy machine."""
