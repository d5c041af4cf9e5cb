"""The base classes and attributes from which users build a machine."""
