"""The connection that writes: commands and migrations on the leader, and their replay."""
