"""Implementation of `TypedStateMachine`: schemas, undo, lint and snapshot chunking."""
