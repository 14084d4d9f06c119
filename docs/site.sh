#!/usr/bin/env bash
# Builds the manual into a site with search, in target/site. It needs mdBook.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
command -v mdbook >/dev/null || { echo "mdbook is missing: cargo install mdbook" >&2; exit 1; }
book=$(mktemp -d)
trap 'rm -rf "$book"' EXIT

# The pages keep their places in the repository, so that their links work in both.
mkdir "$book/src"
cp -rL --parents README.md CHANGELOG.md CONTRIBUTING.md SECURITY.md LICENSE* cluster.toml docker-compose.yml deploy docs examples .fuzz/README.md \
    tests/README.md benches/counts.txt "$book/src"
{
    printf '# Summary\n\n[jumpgate](README.md)\n[The manual](docs/README.md)\n'
    sed -n -e 's/^## \(.*\)/\n# \1\n/p' -e 's/^| \[\**\([^]*]*\)\**\](\([^)]*\)).*/- [\1](docs\/\2)/p' docs/README.md
    printf '\n---\n\n[Changelog](CHANGELOG.md)\n[Contributing](CONTRIBUTING.md)\n[Security](SECURITY.md)\n[Tests](tests/README.md)\n[Fuzz targets](.fuzz/README.md)\n'
} >"$book/src/SUMMARY.md"
cat >"$book/book.toml" <<'END'
[book]
title = "jumpgate"

[build]
create-missing = false
# One of them renames README.md, but not the links to it.
use-default-preprocessors = false
END
mdbook build "$book" --dest-dir "$PWD/target/site"
compgen -G 'target/site/searchindex*' >/dev/null || { echo "the site has no search index" >&2; exit 1; }
