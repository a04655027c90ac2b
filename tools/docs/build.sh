#!/bin/bash
# Builds the manual as a site in site/, and fails if a link or an anchor is broken.
#
# The site has all Markdown files of the repository under their usual paths, so a link that leaves docs/ works in the
# site as it does on GitHub.
set -euo pipefail
cd "$(dirname "$0")/../.."

# Pages may link to these files, and to Go files.
readonly ATTACHMENTS=(
  LICENSE
  deploy/ansible/roles/matriarch/defaults/main.yml
  deploy/compose/compose.yaml
  deploy/compose/config/declaration.yaml
  deploy/helm/matriarch/values.yaml
  deploy/monitoring/alerts.yml
  docs/architecture.svg
  docs/citus.svg
  docs/outages.svg
  docs/page.png
  docs/route.svg
  docs/sites.svg
  internal/api/ui/static/icon.svg
)

rm -rf .cache/pages
mkdir -p .cache/pages
find . \( -path './.*' -o -path ./bin -o -path ./dist -o -path ./site -o -path './*-out' \) -prune -o \
  -name '*.md' -exec cp --parents -t .cache/pages "${ATTACHMENTS[@]}" {} +
# A Go file gets the suffix .txt, so that browsers show it, and the go command finds no packages in site/.
grep -ohP '\]\(\.\./\.\./\K[^)]+\.go(?=\))' docs/*/*.md | xargs -I{} install -D -m 644 {} .cache/pages/{}.txt

.cache/mkdocs/mkdocs build --config-file tools/docs/mkdocs.yml
echo "built site/; to read and search it, run: python3 -m http.server --bind 127.0.0.1 --directory site"
