"""Dask's manual, "Customize initialization": tasks, preloads and plugins use the user's own modules."""

import os

import shapes
from clusters import cluster_of
from distributed import Client, Environ


def answer(worker):
    return 42


def scaled(number):
    import imported_late

    return number * imported_late.FACTOR


if __name__ == "__main__":
    options = {"preload": ["preloaded"], "startup_information": {"answer": answer}}
    with cluster_of(1, **options) as cluster, Client(cluster) as client:
        print(client.submit(shapes.area, shapes.Square(3)).result())
        print(client.submit(shapes.Square, 4).result() == shapes.Square(4))
        print(client.submit(scaled, 6).result())
        print(*client.run(lambda dask_worker: dask_worker.greeting).values())
        print(*client.run(lambda dask_worker: dask_worker.startup_information["answer"](None)).values())
        client.register_plugin(Environ({"COLOUR": "blue"}))  # a plugin of the nanny
        print(client.submit(os.getenv, "COLOUR").result())
