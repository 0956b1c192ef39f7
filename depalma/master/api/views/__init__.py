"""Routes of the API whose answers stay small however large the cluster is: for the web UI, `depalmactl` and
programs."""
