"""How values of a declared type are encoded, checked and compared."""
