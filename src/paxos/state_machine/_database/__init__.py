"""The interface to a state that is kept in a database. It knows nothing about SQL."""
