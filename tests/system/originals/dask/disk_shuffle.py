"""A bag that is grouped before there is a client. Dask then chooses to shuffle it through temporary files."""

import dask.bag
from clusters import cluster_of
from distributed import Client

if __name__ == "__main__":
    groups = dask.bag.from_sequence(range(100), npartitions=3).groupby(lambda number: number % 4)
    with cluster_of(1) as cluster, Client(cluster):
        print(sorted((key, sum(numbers)) for key, numbers in groups.compute()))
