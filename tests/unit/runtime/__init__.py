"""Tests of clocks, timers and the time budget."""
