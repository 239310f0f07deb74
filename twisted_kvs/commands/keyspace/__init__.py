"""The keys as one step sees them, and what that step may do with them."""
