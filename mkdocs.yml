# The manual as a site, for Zensical. `bin/docs` builds it, and `bin/docs serve` shows it.
site_name: Depalma
site_description: Distributes jobs over a cluster of workstations, with a master that cannot be lost
use_directory_urls: false # so that site/index.html can be opened as a file
docs_dir: build/manual # see docs/_site/collect_pages.py

theme:
  font: false # the site loads nothing from other servers
  logo: images/icon.svg # that of the web UI, which collect_pages.py copies
  favicon: images/icon.svg
  features: [navigation.tabs, navigation.sections, navigation.footer, content.code.copy, search.highlight]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: {icon: material/weather-night, name: Switch to the dark theme}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: {icon: material/weather-sunny, name: Switch to the light theme}

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}} # the anchors that GitHub makes

plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          options:
            extensions: [docs/_site/python_reference.py]
            docstring_style: null
            filters: ["!^_"]
            inherited_members: true
            members_order: source
            merge_init_into_class: true
            separate_signature: true
            line_length: 80
            show_bases: false
            show_labels: false
            show_overloads: false
            show_root_heading: true
            show_root_full_path: false
            show_signature_annotations: true
            show_source: false
            signature_crossrefs: true

nav:
  - Home: index.md
  - Tutorial: tutorial.md
  - How-to:
      - Run work:
          - guide.md
          - projects.md
          - images.md
          - map.md
          - jobs/pipelines.md
          - jobs/reuse.md
          - jobs/failures.md
          - changing-jobs.md
          - jobs/stopping.md
          - files.md
          - data.md
          - hugging-face.md
          - checkpoints.md
          - interactive.md
          - gpus.md
          - placement.md
          - several-hosts.md
          - code.md
          - Examples to copy: source/examples/README.md
      - Watch work:
          - jobs/watching.md
          - progress.md
          - pruning.md
          - web.md
          - accounting.md
          - mail.md
          - webhooks.md
      - Use Python:
          - python.md
          - python/executors.md
          - python/futures.md
          - python/code-and-data.md
          - python/libraries.md
      - Come from other tools:
          - coming-from.md
      - Run a cluster:
          - operations.md
          - operations/install.md
          - operations/joining.md
          - operations/boot.md
          - operations/selftest.md
          - operations/hosts.md
          - operations/workstations.md
          - operations/users.md
          - operations/masters.md
          - operations/networks.md
          - operations/proxy.md
          - operations/certificates.md
          - operations/revocation.md
          - operations/monitoring.md
          - operations/capacity.md
          - operations/storage.md
          - operations/environments.md
          - operations/health.md
          - operations/upgrades.md
          - operations/backup.md
          - operations/troubleshooting.md
  - Reference:
      - Jobs:
          - reference/tasks.md
          - reference/job-control.md
          - reference/map.md
          - reference/graphs.md
          - reference/files.md
          - reference/projects.md
          - reference/images.md
          - reference/data.md
          - reference/checkpoints.md
          - reference/gpus.md
          - reference/interactive.md
          - reference/progress.md
          - reference/placement.md
      - Command line:
          - cli.md
          - values.md
          - slurm.md
      - Python:
          - reference/client.md
          - reference/options.md
          - reference/jobs.md
          - reference/functions.md
          - reference/in-a-task.md
          - reference/asyncio.md
          - reference/local-cluster.md
          - reference/views.md
          - reference/errors.md
      - HTTP:
          - api.md
          - api-views.md
          - reference/permissions.md
      - Cluster:
          - configuration.md
          - reference/installation.md
          - reference/users.md
          - reference/storage.md
          - reference/backup.md
          - scale.md
          - source/CHANGELOG.md
  - Explanation:
      - architecture.md
      - outages.md
      - python/workers.md
      - Load a model once: python/models.md
      - operations/isolation.md
      - chaos.md
      - adr/README.md
      - source/CONTRIBUTING.md
