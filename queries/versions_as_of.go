package queries

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

const keyVersionAtSQL = `-- queries.keyVersionAt
select leat_core.key_version_at($1, $2, $3, $4)`

func (q *Queries) keyPageAsOf(ctx context.Context, stream, key string, f KeyFilter, limit int) (KeyPage, error) {
	var (
		position *domain.Position
		at       *time.Time
		version  int64
	)
	if f.AsOf.Position > 0 {
		position = &f.AsOf.Position
	} else {
		at = &f.AsOf.At
	}
	if err := q.pool.QueryRow(ctx, keyVersionAtSQL, stream, key, position, at).Scan(&version); err != nil {
		return KeyPage{}, err
	}
	if f.Backwards {
		f.From = max(1, min(cmp.Or(f.From, version), version))
	}
	page, err := q.keyPage(ctx, stream, key, f, limit, nil)
	if err != nil {
		return KeyPage{}, err
	}
	page.endAt(version)
	page.Omitted, err = q.undatedVersion(ctx, stream, key, &page)
	return page, err
}

// undatedVersion returns a note if the page's version has no message, which alone could date it.
func (q *Queries) undatedVersion(ctx context.Context, stream, key string, page *KeyPage) ([]spec.Omission, error) {
	isLast := func(m *domain.StreamMessage) bool { return m.Version == page.Version }
	if page.Version == 0 || slices.ContainsFunc(page.Messages, isLast) {
		return nil, nil
	}
	last, err := q.keyPage(ctx, stream, key, KeyFilter{From: page.Version}, 1, nil)
	if err != nil || slices.ContainsFunc(last.Messages, isLast) {
		return nil, err
	}
	return []spec.Omission{{
		Reason: "undated",
		Detail: fmt.Sprintf("Version %d is an upper bound: its message is gone, and with it its date. The key may have been at an earlier version.", page.Version),
	}}, nil
}

// endAt removes all that a page says about later versions.
func (p *KeyPage) endAt(version int64) {
	p.BeforeGap = p.BeforeGap && version >= p.Version
	p.Version = min(p.Version, version)
	if p.Next > version {
		p.Next = 0
	}
	p.Messages = slices.DeleteFunc(p.Messages, func(m *domain.StreamMessage) bool { return m.Version > version })
	p.Gaps = slices.DeleteFunc(p.Gaps, func(gap domain.KeyGap) bool { return gap.From > version })
	for i := range p.Gaps {
		p.Gaps[i].To = min(p.Gaps[i].To, version)
	}
}
