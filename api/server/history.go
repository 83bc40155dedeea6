package server

import (
	"context"
	"fmt"

	"leat/eventstore/archive"
)

// continueIntoArchive makes message queries and proofs fall back to the archive for events that retention has dropped.
func (b *broker) continueIntoArchive(ctx context.Context, location string) error {
	if location == "" || location == ArchiveOff {
		return nil
	}
	reader, err := archive.NewReader(ctx, location)
	if err != nil {
		return fmt.Errorf("open the archive: %w", err)
	}
	b.queries.ContinueInto(reader)
	b.store.Archive = reader
	return nil
}
