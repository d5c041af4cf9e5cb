"""What the commands for a cluster share: requests, and the user's class."""
