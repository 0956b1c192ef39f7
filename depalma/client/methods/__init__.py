"""The methods that `Client` and `AsyncClient` share, a file for each subject."""
