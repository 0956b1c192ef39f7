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

nav:
  - Start:
      - index.md
      - tutorial.md
  - Run work:
      - Jobs:
          - guide.md
          - reference/tasks.md
          - reference/files.md
          - map.md
          - jobs/pipelines.md
          - jobs/samples.md
          - jobs/reuse.md
          - jobs/origin.md
          - jobs/rerun.md
          - jobs/failures.md
          - changing-jobs.md
          - jobs/stopping.md
          - placement.md
      - Files and software:
          - files.md
          - data.md
          - hugging-face.md
          - projects.md
          - images.md
          - code.md
      - Long and large jobs:
          - checkpoints.md
          - gpus.md
          - several-hosts.md
          - interactive.md
          - ssh.md
      - Watching:
          - jobs/watching.md
          - progress.md
          - pruning.md
          - web.md
          - accounting.md
          - mail.md
          - webhooks.md
      - Examples to copy: source/examples/README.md
  - Python:
      - python.md
      - python/executors.md
      - python/futures.md
      - python/direct-calls.md
      - python/code-and-data.md
      - python/workers.md
      - python/debugging.md
      - python/models.md
      - python/libraries.md
  - Coming from others:
      - coming-from.md
      - slurm.md
      - slurm-differences.md
  - Run a cluster:
      - operations.md
      - Set up:
          - operations/install.md
          - operations/boot.md
          - operations/networks.md
          - operations/masters.md
      - Hosts:
          - operations/hosts.md
          - operations/workstations.md
          - operations/health.md
          - operations/environments.md
      - Users:
          - operations/users.md
          - operations/isolation.md
          - operations/certificates.md
      - Keep it running:
          - operations/storage.md
          - operations/capacity.md
          - operations/backup.md
          - operations/monitoring.md
          - operations/upgrades.md
      - When something is wrong:
          - operations/troubleshooting.md
          - operations/restore.md
          - operations/revocation.md
  - Reference:
      - Command line:
          - cli.md
          - values.md
      - Python:
          - reference/client.md
          - reference/options.md
          - reference/jobs.md
          - reference/in-a-task.md
          - reference/asyncio.md
          - reference/local-cluster.md
          - reference/views.md
          - reference/errors.md
      - HTTP:
          - api.md
          - reference/http.md
          - reference/http-types.md
          - reference/permissions.md
      - configuration.md
      - source/CHANGELOG.md
  - Understand:
      - architecture.md
      - outages.md
      - chaos.md
      - scale.md
      - limits.md
      - adr/README.md
      - source/CONTRIBUTING.md
