# From a sample sheet to a figure: how much of each region is steep? The heights in raw/ are made up.
#
#   depalmactl submit --wait -f pipeline.yaml
#   depalmactl result figure --output results
#   depalmactl origin results/figure.png
#
# Add a row, correct a raster, or give `--param steep=30`, and submit again: only what the change reaches runs.
name: terrain
project: .
reuse: true
parameters:
  steep: 20 # degrees

jobs:
  # A task for each row, with its own raster. GDAL comes from conda-forge.
  slope:
    csv: samples.csv
    by: sample
    input: "{raster}"
    uses: environment.yml
    command: gdaldem slope -q -compute_edges -of XYZ {raster} slope.xyz
    output: slope.xyz

  # A task for each region, which finds the results of its samples in S1/, S2/ and so on.
  share:
    after-each: slope
    by: region
    input: job:slope
    uses: share.py
    command: python share.py {steep} */slope.xyz > share.txt
    output: share.txt

  # One task, which finds the results of all regions in north/, south/ and so on.
  figure:
    input: job:share
    uses: plot.py
    command: python plot.py */share.txt
    output: figure.png
