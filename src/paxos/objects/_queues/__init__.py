"""How queue items reach workers, and how queues are measured."""
