#!/bin/sh
# Builds the package: ES modules and the tests in dist, and CommonJS in dist/cjs.
set -eu
rm -rf dist
tsc
tsc --project tsconfig.cjs.json
echo '{ "type": "commonjs" }' >dist/cjs/package.json

# Both forms share one set of declarations, or the Client of one would not be assignable to that of the other.
for entry in index testing; do
	echo "export * from './cjs/$entry.js'" >"dist/$entry.d.ts"
done
