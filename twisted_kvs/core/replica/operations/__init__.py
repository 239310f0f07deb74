"""Operations on a replica, each for a single feature."""
