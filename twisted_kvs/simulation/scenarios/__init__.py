"""Scenarios: faults and requests in an order that random draws seldom hit."""
