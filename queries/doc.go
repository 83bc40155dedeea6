// Package queries answers questions about channels, messages and the log. It only reads, and never waits for new events.
// If the caller can react to an error, it is a *domain.Error.
//
// docs/reference/postgresql.md says which queries a standby serves, and when the primary takes over.
//
// This package is not part of Leat's public API, and may change in any release.
//
// # Queue views
//
//   - A response shows one consistent state. While the views are lost or being rebuilt, it is the error views_rebuilding,
//     and never an empty list (TestLostViews).
//   - Changes between two pages never make the next page skip or repeat a message that stayed (TestPagesAreStable).
//   - The first page of a standard queue, a page of one routing key and a page of dead letters cost only what they show
//     (TestPlans_Long). Other pages, and counts, read the runs of the queue, but not its messages.
//
// # Point-in-time queries
//
// These replay the events since the last view snapshot, so only one runs at a time, for at most a minute. They refuse the
// future, channels that did not exist (TestAsOfAtTheEdges), and events that have left the log (TestAsOfWhereTheLogIsGone_Long).
//
//   - A name refers to the channel that had it at that moment.
//   - A lease or a message that had just expired still appears, until the broker recorded its expiry about a second later.
//   - A circuit that was being closed appears as open.
//   - A position in the middle of a transaction shows only part of that transaction.
package queries
