import { spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { readFile } from 'node:fs/promises'
import { type Broker, eventually, expect, expectAccessible, test } from './broker'
import { behindNginx, nginxEnvironment } from './nginx'

const hasNginx = spawnSync('nginx', ['-v'], { env: nginxEnvironment }).status === 0

/** Makes the statements that read the log wait, as a large log would. The result runs a last statement, and ends that. */
async function slowDownLog(broker: Broker): Promise<(last?: string) => Promise<unknown>> {
  const { databaseUrl } = await broker.api('GET', '/v1/status')
  const psql = spawn('psql', ['-qAtX', '-d', databaseUrl])
  psql.stdin.write(`begin; lock table leat.events; select 'locked';\n`)
  await once(psql.stdout, 'data')
  return (last = '') => {
    psql.stdin.end(last)
    return once(psql, 'exit')
  }
}

test('a slow download passes nginx, and keeps its error', async ({ page, own }) => {
  test.skip(!hasNginx && process.env.CI !== 'true', 'nginx is not installed')
  await own.api('PUT', '/v1/channels/orders', {})
  await own.publish('orders', { payload: 'Jürgen' })
  own.token = (await own.api('POST', '/v1/users', { name: 'ann', role: 'admin', token: true })).token
  const headers = { Authorization: `Bearer ${own.token}` }
  const working = page.getByRole('status').filter({ hasText: 'The broker is still' })
  await behindNginx(own, async (url) => {
    await page.goto(`${url}/find?text=Jürgen`)
    await page.getByLabel('Password or token').fill(own.token)
    await page.getByRole('button', { name: 'Log in', exact: true }).click()
    const button = page.getByRole('button', { name: 'Download CSV' })
    await expect(button).toBeVisible()

    let release = await slowDownLog(own)
    const download = page.waitForEvent('download')
    await button.click()
    await expect(working).toBeVisible(eventually)
    await expectAccessible(page)
    expect((await fetch(`${url}/v1/config/history`, { headers })).status, 'a request without heartbeats').toBe(504)
    await release()
    expect(await readFile(await (await download).path(), 'utf8')).toMatch(/^\ufeff.*\r\n.*Jürgen.*\r\n$/)
    await expect(working).toBeHidden()

    release = await slowDownLog(own)
    await button.click()
    await expect(working).toBeVisible(eventually)
    await release(`select pg_terminate_backend(pid) from pg_stat_activity where wait_event_type = 'Lock';\n`)
    await expect(page.getByRole('alert')).toContainText('Nothing was saved. The database cannot be reached')
    await expect(working).toBeHidden()
  })
})

test('a response that is cut off names a proxy as a possible cause', async ({ page }) => {
  const heartbeat = '{"type":"heartbeat"}\n'
  for (const body of [heartbeat, `${heartbeat}{"type":"response","status":200,"headers":{}}\n`]) {
    await page.route('**/v1/find*', (route) => route.fulfill({ contentType: 'application/vnd.leat.frames', body }))
    await page.goto('/find?text=parcel')
    await expect(page.getByRole('alert')).toContainText('a proxy may limit the time of a whole response')
  }
})
