package client

import (
	"slices"

	"leat/api"
	"leat/api/internal/handled"
	"leat/eventstore/domain"
)

// replaceErased replaces buffered messages with their erased form. Each keeps its place, so nothing is skipped or repeated.
func (s *subscription) replaceErased(messages []api.StreamMessage) {
	erased := make(map[domain.Offset]api.StreamMessage, len(messages))
	for i := range messages {
		erased[messages[i].Offset] = messages[i]
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range s.entries {
		e := &s.entries[i]
		if e.progressOnly {
			continue
		}
		if m, ok := erased[e.message.Offset]; ok && m.MessageID == e.message.MessageID {
			m.Lease = e.message.Lease
			*e.message = m
		}
	}
}

func (b *runningBatch) Erased(offset domain.Offset) (api.StreamMessage, bool) {
	s := b.subscription
	s.mu.Lock()
	defer s.mu.Unlock()
	entries := s.entries[max(0, b.firstSeq-s.firstEntrySeq):]
	i := slices.IndexFunc(entries, func(e bufferEntry) bool { return !e.progressOnly && e.message.Offset == offset })
	if i < 0 || !handled.IsErased(entries[i].message.Content) {
		return api.StreamMessage{}, false
	}
	return *entries[i].message, true
}
