"""The history of the cluster (who led, the states of hosts), in a local database of each master."""
