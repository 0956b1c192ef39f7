"""Uploads and downloads: blobs, input and result files, data sets and code."""
