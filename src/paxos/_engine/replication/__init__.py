"""What goes to a peer, and when."""
