"""The directories of a host that every sealed task may use, and that never count for reuse."""

#: The host's own software, besides the agent's Python and the setting `software_folders`.
SOFTWARE = ("/bin", "/etc", "/lib", "/lib32", "/lib64", "/opt", "/sbin", "/usr")
#: Devices, and what the kernel says of itself. CUDA writes to /proc, and a task joins its control group in /sys.
KERNEL = ("/dev", "/proc", "/sys")
