"""What the log stores of a statement: its text, parameters and inputs. No I/O."""
