"""Work on stored values that no request waits for: expiry, summaries and lags."""
