"""Who leads, and what a leader does besides serving calls."""
