"""The programs that run scripts without a `#!` line. A script with any other suffix is for a shell."""

BY_SUFFIX = {
    ".py": "python3", ".r": "Rscript", ".jl": "julia", ".pl": "perl", ".rb": "ruby", ".js": "node", ".bash": "bash",
    ".zsh": "zsh",
}  # fmt: skip
