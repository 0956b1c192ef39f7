"""Dask's manual, "Asynchronous operation"."""

import asyncio

from clusters import cluster_of
from distributed import Client


async def main():
    async with cluster_of(1, asynchronous=True) as cluster, Client(cluster, asynchronous=True) as client:
        await client.wait_for_workers(1)
        print(await client.submit(abs, -3))


if __name__ == "__main__":
    asyncio.run(main())
