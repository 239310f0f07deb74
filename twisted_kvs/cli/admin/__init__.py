"""What commands for operators use: status table, placement, files of a cluster."""
