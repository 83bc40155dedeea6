import { execFileSync } from 'node:child_process'
import { defineConfig } from '@playwright/test'
import '../client/typescript/src/tests/environment'

// The browser of the system, so that nothing is downloaded. The headless shell needs half the CPU of the others.
const browser = ['chromium-headless-shell', 'chromium', 'chromium-browser', 'google-chrome'].flatMap((name) => {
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
  workers: 3,
  // On a busy machine a browser may be slow for a while.
  timeout: 120_000,
  forbidOnly: process.env.CI === 'true',
  expect: { timeout: 15_000 },
  reporter: [['list']],
  use: {
    launchOptions: { executablePath: browser },
    locale: 'en-GB',
    timezoneId: 'UTC',
    // A trace costs more than its test. To debug a failure: npx playwright test -g 'its name' --trace on
    screenshot: 'only-on-failure',
  },
})
