"""What travels with a call of a function, and what comes back: own code, large data, results, exceptions."""
