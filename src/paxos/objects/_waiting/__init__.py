"""Reading, watching and waiting for objects that others change."""
