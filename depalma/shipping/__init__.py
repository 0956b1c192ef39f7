"""What is sent with a call of a function, and what comes back: user code, large data, results, exceptions."""
