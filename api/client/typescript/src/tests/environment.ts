// Keeps the developer's own settings for PostgreSQL, AWS, OpenTelemetry, proxies and Leat out of the tests, and out of the
// brokers that they start. Import it before anything else. The tests of the web console use it too.
import { devNull } from 'node:os'

const ownSetting = /^(PG|PSQL|AWS_|OTEL_|LEAT_|NODE_USE_ENV_PROXY$|(https?|all|no)_proxy$)/i
const testSetting = /^LEAT_(TEST_.*|POSTGRES_BIN)$/

for (const name of Object.keys(process.env)) {
  if (ownSetting.test(name) && !testSetting.test(name)) {
    delete process.env[name]
  }
}
for (const name of ['LEAT_CONTEXT_FILE', 'PSQLRC', 'AWS_CONFIG_FILE', 'AWS_SHARED_CREDENTIALS_FILE']) {
  process.env[name] = devNull
}
