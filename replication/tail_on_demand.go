package replication

import (
	"context"
	"errors"
	"time"
)

// wantedEvery is how often an idle WAL tail checks whether the broker needs it.
const wantedEvery = 200 * time.Millisecond

var errUnwanted = errors.New("no client of this broker reads a stream")

// awaitWanted waits until the broker needs the tail. It returns false when ctx has ended.
func (t *Tail) awaitWanted(ctx context.Context) bool {
	if ctx.Err() == nil && t.cfg.Wanted() {
		return true
	}
	t.missing(errUnwanted.Error())
	ticker := time.NewTicker(wantedEvery)
	defer ticker.Stop()
	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case <-ticker.C:
			if t.cfg.Wanted() {
				return true
			}
		}
	}
	return false
}
