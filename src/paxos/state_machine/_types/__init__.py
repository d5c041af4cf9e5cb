"""The supported types: how their values are described, encoded, checked and compared."""
