site_name: p2pmods
site_description: A module proxy for Go made of the machines around you
docs_dir: docs
theme:
  name: readthedocs
  highlightjs: false
plugins: []
nav:
  - First steps: index.md
  - How to: how-to.md
  - When something fails: errors.md
  - Reference: reference.md
  - Trust: trust.md
  - Design: design.md
  - Large rooms: scale.md
  - What go expects: go-protocol.md
  - Between nodes:
      - protocol/links.md
      - protocol/membership.md
      - protocol/directory.md
      - protocol/transfer.md
      - protocol/proofs.md
      - protocol/compiled.md
  - Contributing: contributing.md
  - Decisions: decisions.md
validation:
  links:
    anchors: warn
