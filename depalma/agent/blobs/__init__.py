"""The blobs on a host: their cache, their transfer from and to masters and other hosts, and unpacked trees."""
