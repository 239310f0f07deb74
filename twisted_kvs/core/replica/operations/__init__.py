"""Operations on a replica that one feature each needs."""
