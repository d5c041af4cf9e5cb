"""The connections that run queries."""
