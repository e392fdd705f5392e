site_name: p2pmods
site_description: A peer-to-peer Go module proxy for your LAN
docs_dir: docs
theme:
  name: readthedocs
  highlightjs: false
  navigation_depth: 2
markdown_extensions:
  - pymdownx.superfences  # fenced code inside numbered steps
nav:
  - Home: index.md
  - getting-started.md
  - SECURITY.md
  - troubleshooting.md
  - glossary.md
  - Guides:
      - guides/office.md
      - guides/teams.md
      - guides/projects.md
      - guides/private-modules.md
      - guides/build-cache.md
      - guides/classroom.md
      - guides/offline.md
      - guides/ci.md
      - guides/docker.md
      - guides/corporate-networks.md
      - guides/publishing.md
      - guides/cooldown.md
      - guides/delta-downloads.md
      - guides/running-a-node.md
      - guides/seed.md
      - guides/team-server.md
      - guides/bucket.md
      - guides/rules.md
      - guides/athens.md
      - deploy/index.md
      - guides/disk-space.md
      - guides/alarms.md
      - guides/windows-macos.md
      - guides/upgrading.md
  - Reference:
      - reference/commands.md
      - reference/settings.md
      - reference/http.md
      - reference/files.md
      - reference/json.md
  - Internals:
      - internals/architecture.md
      - internals/decisions.md
      - internals/go-protocol.md
      - internals/scaling.md
      - internals/benchmarks.md
      - contributing.md
  - Peer protocol:
      - protocol/index.md
      - protocol/links.md
      - protocol/membership.md
      - protocol/directory.md
      - protocol/transfer.md
      - protocol/proofs.md
      - protocol/compiled.md
      - protocol/replication.md
      - protocol/team.md
validation:
  omitted_files: warn
  unrecognized_links: warn
  anchors: warn
