"""What watches a running node: its replica, class, clock, files and queries."""
