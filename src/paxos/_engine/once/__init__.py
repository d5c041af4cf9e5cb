"""The leader's side of commands that run once: from a call to its record, and to its reply."""
