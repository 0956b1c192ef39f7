"""Submitted jobs: their handles, and the calls that find, wait for, rank, change and retry them."""
