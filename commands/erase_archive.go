package commands

import (
	"context"
	"fmt"
	"slices"

	"leat/commands/internal/stmt"
	"leat/eventstore/domain"
)

// ArchivedMessage is a published message that an archive has, and that the log may have dropped.
type ArchivedMessage struct {
	MessageID domain.MessageID
	Channel   string // the message's channel; needed only if Effect is set
	Effect    bool   // caused by the selected messages, so erased only if WithEffects is set
}

// ArchiveSearch is what EraseRequest.FindArchived has found.
type ArchiveSearch struct {
	Messages  []ArchivedMessage
	Truncated bool // the list of effects is incomplete

	// Selected has all messages up to the position To that match the request, even if the search has ended early. The archiver
	// goes on from there.
	Selected []domain.MessageID
	To       domain.Position
}

// archivedMessages tracks a job's progress through EraseRequest.Archived.
type archivedMessages struct {
	remaining             []domain.MessageID          // messages not yet added to a batch
	uncountedIDs          map[domain.MessageID]bool   // messages to erase that have not been counted as missing from the log
	causedMessageChannels map[domain.MessageID]string // the channel of each message that the selected ones caused
	search                ArchiveSearch
}

func (j *eraseJob) loadArchivedMessages(ctx context.Context) (err error) {
	a := &j.archived
	found := j.Archived
	if found == nil && j.FindArchived != nil && j.From <= j.result.End && (j.Channel == "" || j.channelIDs != nil) {
		if a.search, err = j.FindArchived(ctx, j.result.End); err != nil {
			return err
		}
		found = a.search.Messages
		j.causedMessages.truncated = a.search.Truncated
	}
	a.uncountedIDs = map[domain.MessageID]bool{}
	a.causedMessageChannels = map[domain.MessageID]string{}
	for _, m := range found {
		if m.Effect && (j.DryRun || j.WithEffects) {
			a.causedMessageChannels[m.MessageID] = m.Channel
		}
		if !m.Effect || j.WithEffects {
			a.remaining = append(a.remaining, m.MessageID)
			a.uncountedIDs[m.MessageID] = true
		}
	}
	return nil
}

// resolveResidueChannels finds the channels of the request's residues.
func (j *eraseJob) resolveResidueChannels(ctx context.Context) error {
	channels := map[string][]domain.ChannelID{}
	for _, r := range j.Residues {
		ids, known := channels[r.Channel]
		if !known {
			if err := stmt.QueryRow(ctx, j.env.Pool, channelIDsByNameSQL, []any{r.Channel}, &ids); err != nil {
				return err
			}
			channels[r.Channel] = ids
		}
		for _, id := range ids {
			r.Channel = formatChannelID(id)
			j.residues = append(j.residues, r)
		}
	}
	return nil
}

// eraseArchivedMessages adds the archived messages to the current batch, and erases each batch as it fills.
func (j *eraseJob) eraseArchivedMessages(ctx context.Context) error {
	for ids := range slices.Chunk(j.archived.remaining, eraseBatchSize) {
		if len(j.pendingMessageIDs) >= eraseBatchSize {
			if err := j.eraseFound(ctx, false); err != nil {
				return err
			}
			j.pendingMessageIDs = nil
		}
		var origins []domain.MessageID
		if err := stmt.QueryRow(ctx, j.env.Pool, findErasableSQL, []any{ids, nil, nil, nil, 0, j.result.End, nil}, nil, &origins); err != nil {
			return err
		}
		j.pendingMessageIDs = union(j.pendingMessageIDs, origins)
	}
	j.archived.remaining = nil
	return nil
}

// countArchivedOnly counts the batch's archived messages that are no longer in the log.
func (j *eraseJob) countArchivedOnly(s *eraseEventSearch) {
	_, _, dropped := s.messageAndChannelIDs()
	for _, id := range dropped {
		if j.archived.uncountedIDs[id] {
			j.result.Archived++
			delete(j.archived.uncountedIDs, id)
		}
	}
}

// enqueueArchiveErasureSQL queues an erasure for the archiver, which waits for it to finish in the log, but takes over if it was
// interrupted. The archiver may mistake a slow erasure for an interrupted one and delete its row, so each call gives
// the row a new id, or reinserts it.
const enqueueArchiveErasureSQL = `-- commands.enqueueArchiveErasure
with early as (select array(select m.id from unnest($7::bigint[]) m (id), leat.log_begin b where m.id < b.first_position) as ids),
renewed as (
    update leat.archive_erasures x
    set id = default, due_at = clock_timestamp() + $5::interval, selected = case when e.ids = '{}' then x.selected else x.selected || e.ids end
    from early e
    where x.id = $6
    returning x.id
),
queued as (
    insert into leat.archive_erasures (selection, last_position, actor, reason, due_at, selected, searched_to)
    select $1::text::json, $2, $3, $4, clock_timestamp() + $5::interval, e.ids || $8::bigint[], $9
    from leat.archiver, early e
    where not exists (select from renewed)
    returning id
)
select coalesce((select r.id from renewed r), (select q.id from queued q), 0)`

// enqueueArchiveErasure queues the erasure for the broker that archives the log, if there is one. It runs after validation,
// and records each batch's message IDs before the batch is erased. After that, the IDs are the only way to find related
// messages that exist only in the archive: corrections, forked copies, and messages caused by the erased ones.
func (j *eraseJob) enqueueArchiveErasure(ctx context.Context, batch []domain.MessageID) error {
	// A request that starts beyond the log's end matches nothing, so do not queue it: the archiver would search from
	// the beginning.
	if j.LogOnly || j.From > j.result.End {
		return nil
	}
	search := &j.archived.search
	args := []any{j.archiveSelection(), j.result.End, j.Actor, j.selection.Conceal(j.Reason), eraseLockRetryTimeout, j.archiveRequestID, batch, search.Selected, search.To}
	return stmt.QueryRow(ctx, j.env.Pool, enqueueArchiveErasureSQL, args, &j.archiveRequestID)
}

// archiveSelection returns the request as the JSON of an archive.Selection.
func (j *eraseJob) archiveSelection() string {
	selection := map[string]any{"MessageIDs": j.IDs, "Channel": j.Channel, "RoutingKey": j.RoutingKey, "WithEffects": j.WithEffects}
	if len(j.Headers) > 0 {
		selection["Headers"] = j.Headers
	}
	return jsonOf(selection)
}

// startArchiveErasureSQL makes the queued erasure $1 due now, so that the archiver can start it. It does the same for
// earlier, interrupted attempts at that erasure, and returns the archive's location.
const startArchiveErasureSQL = `-- commands.startArchiveErasure
with released as (
    update leat.archive_erasures x set due_at = clock_timestamp()
    where x.id <= $1 and x.selection::text = (select own.selection::text from leat.archive_erasures own where own.id = $1)
)
select coalesce((select a.location from leat.archiver a), '')`

// startArchiveErasure lets the archiver start the queued erasure, and notes that in the list of places that may still hold
// the data.
func (j *eraseJob) startArchiveErasure(ctx context.Context, places []Remnant) ([]Remnant, error) {
	var location string
	if j.archiveRequestID == 0 {
		return places, nil
	}
	if err := j.enqueueArchiveErasure(ctx, nil); err != nil {
		return places, err
	}
	if err := stmt.QueryRow(ctx, j.env.Pool, startArchiveErasureSQL, []any{j.archiveRequestID}, &location); err != nil || location == "" {
		return places, err
	}
	places = slices.DeleteFunc(places, func(r Remnant) bool { return r.Kind == "archive" })
	return append(places, Remnant{"archive", location, fmt.Sprintf("The broker now erases the messages in %s, also those that the log has dropped. "+
		"leat status shows when it is done. A single export needs leat erase --archive.", location)}), nil
}
