"""`depalmactl notebook`: JupyterLab in a job."""
