import { execFileSync } from 'node:child_process'
import { defineConfig } from '@playwright/test'

// The browser of the system, so that nothing is downloaded.
const browser = ['chromium', 'chromium-browser', 'google-chrome'].flatMap((name) => {
  try {
    return [execFileSync('sh', ['-c', `command -v ${name}`], { encoding: 'utf8' }).trim()]
  } catch {
    return []
  }
})[0]

export default defineConfig({
  testDir: 'tests',
  testMatch: process.env.PICTURES ? 'shots.ts' : '*.spec.ts',
  fullyParallel: true,
  workers: 2,
  // On a busy machine a browser may be slow for a while.
  timeout: 120_000,
  forbidOnly: process.env.CI === 'true',
  expect: { timeout: 15_000 },
  reporter: [['list']],
  use: {
    launchOptions: { executablePath: browser },
    locale: 'en-GB',
    timezoneId: 'UTC',
    trace: 'retain-on-failure',
  },
})
