package durable

import (
	"maps"
	"strconv"
	"time"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries"
)

// formatTTL formats a time to live. "none" stands for 0, which is forever.
func formatTTL(d time.Duration) string {
	if d == 0 {
		return "none"
	}
	return strconv.FormatInt(int64(d/time.Second), 10)
}

// parseForkHeaders reads the headers about a fork.
func (s *Server) parseForkHeaders(r *Request, spec *streamSpec) (err error) {
	source := Source(r.Request)
	given := r.Header.Get(headerForkOffset)
	sub := int64(0)
	if len(r.Header.Values(headerSubOffset)) > 0 {
		if sub, err = parseIntHeader(r, headerSubOffset); err != nil {
			return err
		}
	}
	if source == "" {
		if given != "" || len(r.Header.Values(headerSubOffset)) > 0 {
			return invalidFieldError(headerForkedFrom, "is missing, and the request has another header about a fork")
		}
		return nil
	}
	if given != "" {
		if spec.forkPoint, err = s.parseStartOffset(headerForkOffset, given); err != nil {
			return err
		}
	}
	spec.Stream.Fork = &eventstore.Fork{Source: source, Offset: spec.forkPoint.Offset, SubOffset: sub}
	return nil
}

// resolveForkPoint determines which messages a fork inherits from its source.
func (s *Server) resolveForkPoint(r *Request, spec *streamSpec) error {
	fork := spec.Stream.Fork
	source, err := s.config.Queries.DurableStream(r.Context(), fork.Source)
	if hasCode(err, domain.OffsetGone) {
		return domain.NewError(domain.ChannelConflict, "The stream %q was deleted, so it gets no more forks.", fork.Source)
	}
	if err != nil {
		return err
	}
	if given := spec.Stream.ContentType; given != "" && !sameMediaType(given, source.ContentType) {
		return domain.NewError(domain.ChannelConflict, "The stream %q has the content type %s, not %s.", fork.Source, source.ContentType, given)
	}
	spec.Stream.ContentType = source.ContentType
	if spec.DeleteAfter == nil && spec.Stream.ExpiresAt == nil {
		spec.Stream.ExpiresAt = source.ExpiresAt
		if source.DeleteAfter > 0 {
			spec.DeleteAfter = &source.DeleteAfter
		}
	}
	// Read the source's message at the fork point, because the fork may inherit its first bytes (the protocol's
	// sub-offset).
	page, err := s.config.Queries.StreamMessages(r.Context(), fork.Source, queries.StreamFilter{Start: spec.forkPoint, Limit: 1})
	if hasCode(err, domain.EpochChanged) || hasCode(err, domain.OffsetAhead) || hasCode(err, domain.OffsetGone) {
		return invalidFieldError(headerForkOffset, "is no offset of the stream %q: %s", fork.Source, r.Header.Get(headerForkOffset))
	}
	if err != nil {
		return err
	}
	fork.Offset = page.Next - domain.Offset(len(page.Messages))
	spec.Source = source.ID
	spec.First = source.First
	spec.End = fork.Offset
	if err := spec.applySubOffset(&page, source.ContentType); err != nil {
		return err
	}
	fork.Ancestors = []string{fork.Source}
	if source.Fork != nil {
		fork.Ancestors = append(fork.Ancestors, source.Fork.Ancestors...)
	}
	fork.Epochs = forkEpochOffsets(&source, spec.End)
	return nil
}

// applySubOffset moves the fork point past the requested offset by the protocol's sub-offset. For a JSON stream, the sub-offset is
// a number of further messages to inherit. Otherwise it is a number of bytes of the next message.
func (spec *streamSpec) applySubOffset(page *queries.StreamPage, contentType string) error {
	sub := spec.Stream.Fork.SubOffset
	switch {
	case sub == 0:
	case isJSON(contentType) && sub <= int64(page.End-spec.End):
		spec.End += domain.Offset(sub)
	case !isJSON(contentType) && len(page.Messages) > 0 && sub <= int64(len(page.Messages[0].Payload)):
		m := page.Messages[0]
		spec.initialMessages = []commands.Message{{Payload: m.Payload[:sub], ContentType: m.ContentType, RoutingKey: m.RoutingKey}}
	default:
		return invalidFieldError(headerSubOffset, "goes beyond the next message: %d", sub)
	}
	return nil
}

// forkEpochOffsets returns the epochs (generations of a stream's history) of a fork that branches off the source stream at the
// given offset. It maps each epoch to its first offset.
func forkEpochOffsets(source *queries.DurableStream, end domain.Offset) map[domain.Position]domain.Offset {
	epochs := map[domain.Position]domain.Offset{}
	for i, epoch := range source.Epochs {
		epochs[epoch] = source.Began[i]
	}
	maps.DeleteFunc(epochs, func(epoch domain.Position, began domain.Offset) bool {
		return began >= end && epoch != source.Epochs[0]
	})
	// The fork starts a new epoch (generation of the stream). Like an epoch started by a database restore, it takes the
	// current time in microseconds as its id, which is greater than any log position.
	epochs[max(domain.Position(time.Now().UnixMicro()), source.Epoch()+1)] = end
	return epochs
}
