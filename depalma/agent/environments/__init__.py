"""What the environments of projects and those of images share on a host."""
