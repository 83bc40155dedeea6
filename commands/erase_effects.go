package commands

import (
	"context"
	"errors"
	"maps"
	"slices"

	"leat/eventstore/domain"
)

// ErasureEffects are the messages that the selected ones have caused, directly or not, and that were not erased before.
type ErasureEffects struct {
	Count    int64
	Messages []ErasureEffect // the first 1000
	Complete bool            // false if the search of the log or the archive stopped early, so there may be more
}

// ErasureEffect is a published message that was caused by a selected one.
type ErasureEffect struct {
	MessageID domain.MessageID
	Channel   string
}

// Limits on the effects per batch, because they are held in memory.
const (
	maxListedEffects  = 1000
	maxCountedEffects = 10_000 // limit for a dry run that only counts caused messages (no WithEffects)
	maxErasedEffects  = 500_000
)

// causedMessageSet collects the messages caused by those that an erasure selects, across all its batches.
type causedMessageSet struct {
	channels  map[domain.MessageID]domain.ChannelID
	truncated bool
}

// collectCausedMessages extends an erasure batch with its effects, meaning the messages caused by those in the batch. It does
// so only for a dry run or if WithEffects is set. It returns the messages that the request erases.
func (j *eraseJob) collectCausedMessages(ctx context.Context, s *eraseEventSearch) (erased map[domain.MessageID]bool, err error) {
	if j.FindEffects == nil || !j.DryRun && !j.WithEffects {
		return s.hasPayload, nil
	}
	if j.causedMessages.channels == nil {
		j.causedMessages.channels = map[domain.MessageID]domain.ChannelID{}
	}
	selected := maps.Clone(s.hasPayload)
	if !j.WithEffects && s.isLastBatch && len(j.archived.causedMessageChannels) > 0 { // a causal chain may pass through archived messages and back into the log
		if err := s.searchWithRelatives(ctx, s.subject.Add(slices.Sorted(maps.Keys(j.archived.causedMessageChannels))...)); err != nil {
			return nil, err
		}
	}
	switch {
	case j.WithEffects:
		err = s.addCausedMessages(ctx, maxErasedEffects)
	case !j.causedMessages.truncated:
		err = s.addCausedMessages(ctx, maxCountedEffects)
	}
	if !j.WithEffects && (errors.Is(err, &domain.Error{Code: domain.Busy}) || errors.Is(err, &domain.Error{Code: domain.BatchTooLarge})) {
		j.causedMessages.truncated = true
		err = nil
	}
	for _, m := range s.subject.Messages() {
		_, archived := j.archived.causedMessageChannels[m.ID]
		switch {
		case archived && !s.hasPayload[m.ID]: // already erased in the log
			delete(j.archived.causedMessageChannels, m.ID)
		case selected[m.ID] && !archived:
			delete(j.causedMessages.channels, m.ID) // directly selected, so no longer count it as caused by another erased message
		case s.hasPayload[m.ID] && !j.countedInDryRun[m.ID]:
			j.causedMessages.channels[m.ID] = parseChannelID(m.Channel)
		}
	}
	if j.WithEffects {
		return s.hasPayload, err
	}
	return selected, err
}

// addCausedMessages extends the erasure batch with all messages that its messages caused, directly or indirectly. If their
// number exceeds the given limit, it adds only some and returns an error.
func (s *eraseEventSearch) addCausedMessages(ctx context.Context, room int) error {
	asked := map[domain.MessageID]bool{}
	for {
		var added []domain.MessageID
		causes, _, _ := s.messageAndChannelIDs()
		causes = slices.DeleteFunc(causes, func(id domain.MessageID) bool { return asked[id] })
		for len(causes) > 0 && room >= 0 { // follow the cheap causation index first; only finding copies needs a log search
			effects, err := s.job.FindEffects(ctx, causes, room+len(asked)+len(causes)+1) // raise the limit, since results may include known messages
			if err != nil {
				return err
			}
			for _, id := range causes {
				asked[id] = true
			}
			causes = s.subject.Add(effects...)
			added = append(added, causes...)
			room -= len(causes)
		}
		if added == nil {
			return nil
		}
		slices.Sort(added)
		if err := s.searchWithRelatives(ctx, added); err != nil {
			return err
		}
		if room < 0 {
			return domain.NewError(domain.BatchTooLarge, "The messages have caused too many others for one erasure. Select fewer.")
		}
	}
}

func (j *eraseJob) listEffects(ctx context.Context) (*ErasureEffects, error) {
	ids := union(slices.Collect(maps.Keys(j.causedMessages.channels)), slices.Collect(maps.Keys(j.archived.causedMessageChannels)))
	list := &ErasureEffects{Count: int64(len(ids)), Complete: !j.causedMessages.truncated}
	for _, id := range ids[:min(len(ids), maxListedEffects)] {
		name, archived := j.archived.causedMessageChannels[id]
		if !archived {
			var err error
			if name, err = j.env.Channels.NameOf(ctx, j.env.Pool, j.causedMessages.channels[id]); err != nil {
				return nil, err
			}
		}
		list.Messages = append(list.Messages, ErasureEffect{id, name})
	}
	if list.Count == 0 && (list.Complete || !j.DryRun && !j.WithEffects) {
		list = nil
	}
	return list, nil
}
