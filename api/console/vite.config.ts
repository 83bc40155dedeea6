import { readFileSync } from 'node:fs'
import { defineConfig } from 'vite'

// npm run dev serves the console and proxies API calls to a broker.
const broker = process.env.LEAT_URL ?? 'http://127.0.0.1:8080'

// The settings form takes its help texts from the OpenAPI document, which npm run types writes.
const { components, paths } = JSON.parse(readFileSync(new URL('../../bin/openapi.json', import.meta.url), 'utf8'))
const { schemas } = components
const kinds = paths['/v1/events'].get.parameters.find(({ name }: { name: string }) => name === 'kind').description

function settings(schema: string, path = ''): [string, object][] {
  const properties: [string, { $ref?: string }][] = Object.entries(schemas[schema].properties)
  return properties.flatMap(([name, of]) =>
    of.$ref ? settings(of.$ref.replace(/.*\//, ''), `${path}${name}.`) : [[path + name, of]],
  )
}

export default defineConfig({
  define: {
    SETTINGS: JSON.stringify(Object.fromEntries(settings('PolicyPatch'))),
    KINDS: JSON.stringify(kinds.match(/[a-z]+\.[a-z_]+/g)),
  },
  // The built files are committed, so an edit should change few of them: their names have no hash, and they import each
  // other by relative URLs and full export names. For caching, the broker serves them under a path with their version.
  base: './',
  build: {
    target: 'es2026',
    assetsInlineLimit: 0,
    license: { fileName: 'licenses.txt' }, // for .ci/notices
    modulePreload: { polyfill: false },
    reportCompressedSize: false,
    rolldownOptions: {
      output: {
        entryFileNames: 'assets/[name].js',
        chunkFileNames: 'assets/[name].js',
        assetFileNames: 'assets/[name][extname]',
        minifyInternalExports: false,
      },
    },
  },
  server: { proxy: { '/v1': { target: broker, ws: true, changeOrigin: true, rewriteWsOrigin: true }, '/openapi.json': broker } },
})
