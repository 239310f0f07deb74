"""Several groups on one machine, with a process for each (G1 to G9)."""
