"""Queues: their API, and how their items reach a worker."""
