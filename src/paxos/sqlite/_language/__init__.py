"""The text of SQL, the schema, and the rules for both."""
