#!/bin/bash
# Runs every fuzz target for SECONDS (default: 60). Failing inputs are saved in the package's testdata/fuzz, where
# go test uses them as regression tests.
set -euo pipefail
seconds=${1:-60}
failed=0
while IFS=: read -r file name; do
	echo "fuzz: $name in $(dirname "$file") for $seconds s"
	"${GO:-go}" test -run '^$' -fuzz "^$name\$" -fuzztime "${seconds}s" "./$(dirname "$file")" || failed=1
done < <(grep -rhoH --include='*_test.go' -E '^func Fuzz[A-Za-z0-9]+' internal | sed 's/func //' | sort)
exit $failed
