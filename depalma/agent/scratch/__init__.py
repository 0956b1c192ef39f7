"""The scratch directory of an attempt: the files that it starts with, and the outputs that are uploaded from it."""
