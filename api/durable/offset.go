package durable

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"leat/eventstore"
)

// Special offsets that the protocol defines.
const (
	beginning = "-1"
	now       = "now"
)

// nameOf encodes a stream position as a protocol offset. These offsets sort lexicographically.
func (s *Server) nameOf(p eventstore.StreamPosition) string {
	return strings.TrimSuffix(fmt.Sprintf("%016d_%016d_%s", p.Epoch, p.Offset, s.config.LogID), "_")
}

// placeName matches the epoch, the offset and the log. The offsets of earlier releases name no log.
var placeName = regexp.MustCompile(`\A(\d{16})_(\d{16})(?:_([0-9a-f]{16}))?\z`)

// startOf parses a protocol offset. The all-zero value means offset 0 in any stream.
func (s *Server) startOf(field, name string) (eventstore.Start, error) {
	switch name {
	case beginning:
		return eventstore.Start{Kind: eventstore.StartEarliest}, nil
	case now:
		return eventstore.Start{Kind: eventstore.StartLatest}, nil
	}
	parts := placeName.FindStringSubmatch(name)
	if parts == nil {
		return eventstore.Start{}, refuse(field, "must be -1, now, or an offset that the broker gave, not %.100q", name)
	}
	if err := s.config.LogID.Check("The offset", eventstore.LogID(parts[3])); err != nil {
		return eventstore.Start{}, err
	}
	epoch, _ := strconv.ParseInt(parts[1], 10, 64) // cannot fail: 16 digits fit into an int64
	offset, _ := strconv.ParseInt(parts[2], 10, 64)
	if epoch == 0 && offset != 0 {
		return eventstore.Start{}, refuse(field, "is no offset that the broker gave: %s", name)
	}
	return eventstore.Start{Kind: eventstore.StartOffset, Offset: eventstore.Offset(offset), Epoch: eventstore.Position(epoch)}, nil
}
