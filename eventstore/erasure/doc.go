// Package erasure knows where the log repeats what belongs to a message, and how to remove it there.
//
// Erasing a payload and its headers is not enough: copies have the routing key, failures quote the payload, and the
// catalog has the message of a schedule. A Subject learns from events what is being erased, and plans an Edit for each
// such place. Edits hold none of the erased values. The message.erased event records them, so that the log
// (leat_core.apply_edits), an archive (Edit.Apply) and a restore all reach the same result.
//
// The package reads no database and no file. Reading order: subject.go, plan.go, schedules.go, deliveries.go, edit.go, selection.go.
package erasure
