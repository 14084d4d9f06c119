#!/usr/bin/env bash
# The manuals of earlier releases name this path.
exec bash "$(dirname "${BASH_SOURCE[0]}")/../tests/drills/upgrade.sh" "$@"
