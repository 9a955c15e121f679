site_name: kvorum
site_description: An always-writable, replicated key-value store
docs_dir: docs
site_dir: site
theme:
  name: material
  font: false            # Do not load fonts from another site. Only pages with diagrams load mermaid.
hooks:
  - scripts/site_pages.py  # Adds the README, the changelog, the benchmarks and deploy/.
extra_css:
  - site.css
markdown_extensions:
  - admonition
  - attr_list
  - tables
  - toc:
      permalink: true
  - pymdownx.highlight
  - pymdownx.superfences:
      custom_fences:
        - name: mermaid
          class: mermaid
          format: !!python/name:pymdownx.superfences.fence_code_format
nav:
  - Home: README.md
  - Contents: contents.md
  - Get started:
      - Tutorial: tutorial.md
      - Concepts: concepts.md
      - Comparison: comparison.md
      - Benchmarks: benchmarks/README.md
      - Known limitations: limitations.md
      - Changelog: CHANGELOG.md
  - Write an application:
      - Data modeling: data.md
      - Flask and Django: frameworks.md
      - Changes and triggers: changes.md
      - DynamoDB API: dynamodb.md
      - Testing DynamoDB programs: dynamodb-testing.md
      - Move a live DynamoDB table: dynamodb-migration.md
      - Import and export: import.md
      - Testing with failures: testing.md
  - Run a cluster:
      - Going to production: operate/production.md
      - Running a cluster: operate/cluster.md
      - Deployment files: deploy/README.md
      - Kubernetes: operate/kubernetes.md
      - Security: operate/security.md
      - Regions and failover: operate/regions.md
      - Backup and restore: operate/backup.md
      - Upgrade and rollback: operate/upgrade.md
      - Monitoring: operate/monitor.md
  - Handle failures:
      - Availability: operate/availability.md
      - Troubleshooting: operate/failures.md
  - Reference:
      - Command line: reference/cli.md
      - Python client: reference/python.md
      - Python calls: reference/python-calls.md
      - HTTP API and web pages: reference/http.md
      - HTTP routes: reference/http-routes.md
      - Moves and comparisons in detail: reference/dynamodb-move.md
      - Settings: reference/settings.md
      - Metrics: reference/metrics.md
      - Log events: reference/events.md
      - Alerts: reference/alerts.md
      - Wire protocol: reference/wire.md
      - Storage formats: reference/storage.md
  - Internals:
      - Contributing: CONTRIBUTING.md
      - Tour of the source: internals/tour.md
      - Architecture: internals/architecture.md
      - Testing and releases: internals/testing.md
validation:
  omitted_files: ignore
  links:
    anchors: warn
