// Package supervise keeps background work running: it retries with exponential backoff, and logs failures without
// flooding the log.
//
//   - [Backoff] computes the pause before a retry, and [Sleep] waits for it.
//   - [Task.Repeat] runs a step periodically, and [Task.Restart] reopens a long-lived connection.
//   - [Each] keeps one worker per item of a changing list, such as relays and mirrors.
//   - [WithIdle] lets tasks skip their polling while one shared check finds no work for them. Each task
//     brings its own condition for that check, with [DeclareWork].
//   - [Task.Report] decides which failures are logged. Loops that wait for their own signals call it directly.
//
// It depends only on the standard library, so every folder and the client may import it.
//
// This package is not part of Leat's public API, and may change in any release.
package supervise
