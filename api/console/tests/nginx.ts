import { spawn } from 'node:child_process'
import { mkdtemp, readFile, rm, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { type Broker, expect, freePort } from './broker'

export const nginxEnvironment = { PATH: `${process.env.PATH}:/usr/sbin` }

/**
 * Puts nginx in front of a broker while a function runs. It has the manual's configuration, but no TLS, and its timeout is
 * the longest silence that the manual allows the broker.
 */
export async function behindNginx(broker: Broker, use: (url: string) => Promise<void>): Promise<void> {
  const manual = await readFile(new URL('../../../docs/reference/proxies.md', import.meta.url), 'utf8')
  const port = await freePort()
  const site = (/```nginx\n(.*?)```/s.exec(manual)?.[1] ?? '')
    .replace('listen 443 ssl', `listen 127.0.0.1:${port}`)
    .replace(/ssl_certificate.*/g, '')
    .replace('http://127.0.0.1:8080', broker.url)
    .replace('proxy_read_timeout 90s', 'proxy_read_timeout 15s')
  const paths = ['client_body', 'proxy', 'fastcgi', 'uwsgi', 'scgi'].map((kind) => `${kind}_temp_path ${kind};`).join('')
  const folder = await mkdtemp(join(tmpdir(), 'leat-nginx-'))
  await writeFile(
    join(folder, 'nginx.conf'),
    `daemon off; master_process off; pid nginx.pid; events {} http { access_log off; ${paths} ${site} }`,
  )
  const nginx = spawn('nginx', ['-e', 'error.log', '-p', folder, '-c', 'nginx.conf'], { env: nginxEnvironment })
  const ended = new Promise((resolve) => nginx.once('close', resolve))
  const url = `http://127.0.0.1:${port}`
  try {
    await expect(() => fetch(`${url}/readyz`)).toPass({ timeout: 15_000 })
    await use(url)
  } finally {
    nginx.kill()
    await ended
    await rm(folder, { recursive: true, force: true })
  }
}
