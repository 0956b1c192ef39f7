def dask_setup(worker):
    worker.greeting = "hello from a preload"
