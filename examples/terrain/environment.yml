channels: [conda-forge]
dependencies: [libgdal-core, matplotlib-base]
