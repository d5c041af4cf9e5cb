"""What a typed class declares: its commands, queries, attributes, timers and outboxes."""
