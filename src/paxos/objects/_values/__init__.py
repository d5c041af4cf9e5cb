"""How keys and values are encoded, checked and compared."""
