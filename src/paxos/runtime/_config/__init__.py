"""A cluster's settings: its file, URL, addresses, certificates and tokens."""
