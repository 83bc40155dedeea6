// Package alerts has the rules that say whether anything is stuck. The console (GET /v1/overview), leat doctor and
// Prometheus all use them. docs/operations/monitoring.md shows how to install them.
//
// # Guarantees
//
//   - docs/monitoring/alerts.yml is generated from Rules (TestShippedRules).
//   - A channel can expect exactly the alerts that are about channels (TestChannelsCanExpectTheirAlerts).
//   - On the metrics of a broker, Prometheus fires the alerts that the overview and the doctor report, with the same
//     labels (TestSameRulesEverywhere_System).
//
// # How it works
//
// A rule has its condition twice, beside each other and with the same threshold: in PromQL, and as a function of a
// State, which is one reading of the database. A condition ignores whether its findings are expected: expected.go decides that,
// in both forms.
//
// # What it does not do
//
// A State has no history but the statistics of queues. So a condition counts at once, where Prometheus waits for the rule's For, and
// only Prometheus evaluates what needs a time series: failed scrapes, error rates and the trend of the free disk space.
//
// Reading order: rules.go, state.go, conditions.go, progress.go, undone.go, expected.go.
package alerts
