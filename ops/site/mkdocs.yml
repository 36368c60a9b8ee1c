# hooks.py adds the README and the other files that the manual links to, and makes the navigation from docs/README.md.
site_name: ColdFront
docs_dir: ../../docs
site_dir: ../../.local/site
hooks: [hooks.py]
# The pages then also work from a directory, or from a store that serves no index files.
use_directory_urls: false
extra_css: [style.css]
extra:
  homepage: index.html

# These pages are reached by links and by the search.
not_in_nav: /docs/internals/

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

theme:
  name: material
  # A reader's browser contacts no other host.
  font: false
  icon:
    logo: material/snowflake
  features: [content.code.copy, navigation.footer, navigation.tabs, search.highlight]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      primary: blue grey
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      primary: blue grey

plugins:
  - search:
      # With a separator at dots, `drain_ms` finds `coldfront.drain_ms`.
      separator: '[\s\-.,:;=()\[\]"/]+'

markdown_extensions:
  - tables
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true
      toc_depth: 3
      # These are the anchors that the pages have in the repository.
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}
