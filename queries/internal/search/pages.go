package search

import (
	"context"

	"leat/queries/internal/history"
)

// hitPages loads the messages of a step's hits, many at a time.
type hitPages struct {
	view   *history.View
	filter *FindFilter
	hits   []searchHit

	page *history.Page
	end  int // index of the first hit after the page
}

// pageOf returns a page for the hit at an index, which must not decrease. The search has room for so many more messages
// and bytes.
func (p *hitPages) pageOf(ctx context.Context, i, messages, bytes int) (*history.Page, error) {
	if i < p.end {
		return p.page, nil
	}
	if p.filter.Full && !p.filter.withoutArchive {
		p.view.ShowEvents()
	}
	if p.page != nil { // if few messages have fit, the next ones are probably large too
		messages = min(messages, 2*p.page.Covered)
	}
	r := history.PageRequest{Channels: p.filter.Channels, Consecutive: p.filter.All, MaxBytes: bytes}
	for _, h := range p.hits[i:min(i+messages, len(p.hits))] {
		m := history.Arrival{ID: h.id}
		if p.filter.selectsArrivals() {
			m.Position = h.position
		}
		r.Messages = append(r.Messages, m)
	}
	page, err := p.view.LoadPage(ctx, r)
	if err != nil {
		return nil, err
	}
	p.page = page
	p.end = i + page.Covered
	return page, nil
}
