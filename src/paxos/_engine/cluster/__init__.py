"""Who is a member, and of which cluster."""
