"""How the tasks of a client share a limited number of long polls."""
