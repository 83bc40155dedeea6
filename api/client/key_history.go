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

// maxKeyPage is the most messages that the broker puts into a page.
const maxKeyPage = 1000

func keyPageQuery(limit int, dedupID string) url.Values {
	v := url.Values{"limit": {strconv.Itoa(limit)}}
	setIfNotEmpty(v, "dedupId", dedupID)
	return v
}

// addTo makes a query ask for the messages that follow the snapshot.
func (s *Snapshot) addTo(query url.Values) {
	query.Set("snapshot", strconv.FormatInt(s.Version, 10))
	setIfNotEmpty(query, "basis", s.Basis)
}

// loadKeyPages fetches a routing key's history, from a version or after a snapshot, and merges the pages. It stops early
// if the broker reports that an append with the given dedup ID is already stored.
func (c *Client) loadKeyPages(ctx context.Context, stream, key string, version int64, snapshot *Snapshot, dedupID string) (all api.KeyPage, err error) {
	for from := version; ; {
		first := from == version
		v := keyPageQuery(maxKeyPage, dedupID)
		if first && snapshot != nil {
			snapshot.addTo(v)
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

// loadPageAfter returns only the first page of the messages that follow a snapshot.
func (c *Client) loadPageAfter(ctx context.Context, stream, key string, snapshot *Snapshot, limit int, dedupID string) (KeyHistory, error) {
	v := keyPageQuery(min(limit, maxKeyPage), dedupID)
	snapshot.addTo(v)
	page, err := c.fetchKeyPage(ctx, stream, key, v)
	if !page.SnapshotValid {
		snapshot = nil
	}
	return KeyHistory{page, snapshot}, err
}

// isTrimmed reports whether retention has removed events on which the key's state depends.
func (h KeyHistory) isTrimmed() bool {
	return slices.ContainsFunc(h.Gaps, func(g api.KeyGap) bool { return g.Cause == domain.GapRetention })
}
