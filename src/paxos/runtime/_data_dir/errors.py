"""Re-exports `StorageError` for packages that run a node but may not import the storage layer."""
