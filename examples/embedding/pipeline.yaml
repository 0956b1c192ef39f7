# Embed a directory of texts, and search it. Each submission computes only what has changed since the last one.
#
#   depalmactl data add corpus texts/
#   depalmactl submit --project . --wait -f pipeline.yaml
#   depalmactl result last --output ../answers
#
# Add a text and `data add` again: only that one is embedded. Edit questions.txt: only `search` runs.
reuse: true
jobs:
  embed:
    each-file: data:corpus/**/*.txt
    command: python embed.py {} passages.json
    uses: embed.py
    data: hf://sentence-transformers/all-MiniLM-L6-v2

  index:
    input: job:embed
    command: python index.py index.json
    uses: index.py

  search:
    input: job:index
    command: python search.py index.json questions.txt > answers.txt
    uses: [search.py, embed.py, questions.txt]
    data: hf://sentence-transformers/all-MiniLM-L6-v2
