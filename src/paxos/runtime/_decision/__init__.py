"""A cluster that decides a single value: its server and its client."""
