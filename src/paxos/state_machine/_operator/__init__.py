"""What an operator does to the state, past the class's own methods: reading and correcting it."""
