"""What attempts have written to stdout and stderr: how it is read and searched, and how its end is uploaded."""
