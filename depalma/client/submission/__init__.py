"""From options, functions and arguments to submitted jobs and graphs."""
