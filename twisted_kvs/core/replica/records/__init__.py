"""What a replica keeps track of besides its versions."""
