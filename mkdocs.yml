site_name: p2pmods
site_description: A peer-to-peer Go module proxy for your LAN
docs_dir: docs
theme:
  name: readthedocs
  highlightjs: false
  navigation_depth: 2
markdown_extensions:
  - pymdownx.superfences  # fenced code inside numbered steps
hooks:
  - mkdocs_hook.py  # makes README.md the home page
nav:
  - getting-started.md
  - how-it-works.md
  - faq.md
  - teams.md
  - offline.md
  - publishing.md
  - workshops.md
  - node.md
  - costs.md
  - policy.md
  - ci.md
  - server.md
  - build-cache.md
  - SECURITY.md
  - troubleshooting.md
  - Reference:
      - reference/commands.md
      - reference/settings.md
      - reference/interfaces.md
      - reference/projects.md
      - reference/upgrading.md
not_in_nav: |
  /index.md
  /CHANGELOG.md
  /internals/
validation:
  omitted_files: warn
  unrecognized_links: warn
  anchors: warn
