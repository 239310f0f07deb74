"""What a node tells its operators, and their changes of the membership."""
