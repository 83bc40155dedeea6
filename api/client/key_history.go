package client

import (
	"cmp"
	"context"
	"net/url"
	"slices"
	"strconv"

	"leat/api"
	"leat/eventstore/domain"
)

// Snapshot is the state of a key at a version, which the application has derived and stored.
type Snapshot struct {
	Version int64
	State   any
	// Basis is an opaque token that lets the broker check that the snapshot is still valid. Copy it from the key
	// history from which State was derived. Without it, the snapshot is ignored if it might predate an erasure of the
	// key's messages, a restore, or a recreation of the stream.
	Basis string `json:",omitempty"`
}

// KeyHistory is the messages of a key that follow a snapshot.
type KeyHistory struct {
	api.KeyPage
	// Snapshot is nil if none was given or it is no longer valid. In that case the messages are the key's whole
	// history.
	Snapshot *Snapshot
}

// Load returns all retained messages of a key as one page. Gaps lists the missing versions.
func (c *Client) Load(ctx context.Context, stream, key string) (api.KeyPage, error) {
	history, err := c.LoadAfter(ctx, stream, key, nil)
	return history.KeyPage, err
}

// LoadFrom returns the retained messages of a key from a version on. The result has no Basis, the token that validates
// a snapshot.
func (c *Client) LoadFrom(ctx context.Context, stream, key string, version int64) (api.KeyPage, error) {
	return c.loadKeyPages(ctx, stream, key, version, nil, "")
}

// loadKeyPages fetches a routing key's history, from a version or after a snapshot, and merges the pages. It stops early
// if the broker reports that an append with the given dedup ID is already stored.
func (c *Client) loadKeyPages(ctx context.Context, stream, key string, version int64, snapshot *Snapshot, dedupID string) (all api.KeyPage, err error) {
	for from := version; ; {
		first := from == version
		v := url.Values{"limit": {"1000"}}
		setIfNotEmpty(v, "dedupId", dedupID)
		if first && snapshot != nil {
			v.Set("snapshot", strconv.FormatInt(snapshot.Version, 10))
			setIfNotEmpty(v, "basis", snapshot.Basis)
		} else {
			setIfNotZero(v, "from", from)
		}
		page, err := c.fetchKeyPage(ctx, stream, key, v)
		if err != nil || page.Appended != nil {
			return page, err
		}
		switch {
		case first:
			all = page
		case page.First > from || page.Version < from: // retention or erasure has invalidated the earlier pages
			from = version
			continue
		default:
			all.Version = page.Version
			all.BeforeGap = page.BeforeGap
			all.PartlyErased = all.PartlyErased || page.PartlyErased
			all.Next = page.Next
			all.Messages = append(all.Messages, page.Messages...)
			all.Gaps = append(all.Gaps, page.Gaps...)
		}
		if from = page.Next; from == 0 {
			return all, nil
		}
	}
}

// LoadAfter returns the messages of a key that follow a snapshot, which may be nil. It ignores a snapshot that is ahead of
// the key, or that an erasure, a restore or the deletion of the stream has outdated.
func (c *Client) LoadAfter(ctx context.Context, stream, key string, snapshot *Snapshot) (KeyHistory, error) {
	return c.loadKeyAfterSnapshot(ctx, stream, key, snapshot, "")
}

func (c *Client) loadKeyAfterSnapshot(ctx context.Context, stream, key string, snapshot *Snapshot, dedupID string) (KeyHistory, error) {
	page, err := c.loadKeyPages(ctx, stream, key, 1, cmp.Or(snapshot, &Snapshot{}), dedupID)
	if !page.SnapshotValid {
		snapshot = nil
	}
	return KeyHistory{page, snapshot}, err
}

// isIncomplete reports whether retention or an erasure has removed events on which the key's state depends.
func (h KeyHistory) isIncomplete() bool {
	return h.PartlyErased || slices.ContainsFunc(h.Gaps, func(g api.KeyGap) bool { return g.Cause == domain.GapRetention })
}
