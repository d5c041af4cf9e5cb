"""What all commands share: output, files, and the values of arguments."""
