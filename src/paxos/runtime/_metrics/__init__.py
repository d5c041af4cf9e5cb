"""What a node reports to monitoring and to other processes. `_http` serves it over HTTP."""
