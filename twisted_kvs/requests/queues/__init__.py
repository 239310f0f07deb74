"""Job queues across nodes: receipts of pops (R43) and blocked clients (R44)."""
