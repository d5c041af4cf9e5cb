"""The commands that call a cluster: `call`, `put`, `members`, `timers`, `transfer` and others."""
