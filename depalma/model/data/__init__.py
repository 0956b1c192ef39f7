"""The files of jobs, and stored data: directories, checkpoints, data sets and blobs. [pure]"""
