"""What masters and hosts both do with blobs: keep chunked ones in a directory, and exchange their chunks."""
