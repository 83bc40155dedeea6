// Package erasure knows where the log repeats what belongs to a message, and how to remove it there.
//
// Erasing a payload and its headers is not enough: copies have the routing key, failures quote the payload, and the
// catalog has the message of a schedule. A Subject learns from events what is being erased, and plans an Edit for each
// such place. Edits hold none of the erased values. The message.erased event records them, so that the log
// (leat_core.apply_edits), an archive (Edit.Apply) and a restore all reach the same result.
//
// The package reads no database and no file. Reading order: subject.go, plan.go, schedules.go, deliveries.go, snapshots.go, residues.go, sieve.go, edit.go, selection.go.
//
// This package is not part of Leat's public API, and may change in any release.
//
// # From a request to a rewritten file
//
// An erasure is one plan over the log and an archive. A dry run takes steps 1 to 3 with the same code, and prints the result.
//
//  1. Request. leat erase sends POST /v1/erase (api/http/erase.go), which calls commands.Broker.Erase.
//  2. Select in the archive. archive.ErasurePlan has the matching messages, with their corrections, forks, snapshots and effects
//     (eventstore/archive/internal/erase/plan.go). The broker makes that plan for its continuous archive. For leat erase --archive,
//     an archive.Eraser makes it, once it has checked the archive's owner, and cmd/leat/internal/brokerlog sends it along.
//  3. Select in the log. The broker adds the log's matches (commands/erase.go), the snapshots that contain them
//     (commands/erase_snapshots.go) and their effects (commands/erase_effects.go), and feeds a Subject with all events about these
//     messages (commands/erase_survey.go).
//  4. Erase in the log. Each transaction purges some messages from their queues, applies the Subject's Plan, and appends
//     message.erased (commands/erase_page.go, eventstore/erase.sql). With a continuous archive, leat.archive_erasures keeps
//     the request until step 6 has ended (commands/erase_archive.go).
//  5. Plan the archive's edits. The broker's archive.Follower, or the Eraser, archives the log's new events and extends the
//     plan over them (eventstore/archive/internal/erase/requests.go). A second Subject plans the edits of the events that
//     retention has dropped (eventstore/archive/internal/erase/dropped.go). Their Residues, such as the key of a circuit, go
//     through step 4.
//  6. Rewrite. Each affected file is written again under a new name, the manifest lists it, the log records its digest, and
//     the old file is deleted (eventstore/archive/internal/erase/rewrite.go).
//
// The log always comes first, so an interrupted erasure resumes from its message.erased events. In the other direction, an
// erasure that only an archive records reaches the log only through an operator: by a takeover (archive.FindLost), or by
// leat erase --archive (archive.FindRevived).
package erasure
