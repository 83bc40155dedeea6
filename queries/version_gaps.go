package queries

import (
	"cmp"
	"slices"

	"leat/eventstore/domain"
)

// explainGaps fills Gaps with the key's missing versions and the reason for each. The trimmed argument is the last
// version that retention removed. The spent argument holds (version, highest) pairs from leat.spent_versions. If the
// two differ, a database restore lost the range (version, highest]; if they are equal, everything up to that version
// was erased. The lost argument has the versions whose messages are missing from the log. They get the cause retention,
// because that is the one at which every client refuses to update an entity. An erased version that could have been inside
// a gap of the log is reported as lost too: for example version 3, if version 2 is before the gap and version 4 after it.
func (p *KeyPage) explainGaps(f KeyFilter, trimmed int64, spent [][]int64, lost []int64) {
	known := []domain.KeyGap{{From: 1, To: trimmed, Cause: domain.GapRetention}}
	for _, version := range lost {
		known = append(known, domain.KeyGap{From: version, To: version, Cause: domain.GapRetention, Lost: true})
	}
	var restarted int64 // the key began anew after this version
	for _, row := range spent {
		version := row[0]
		highest := row[1]
		p.Version = max(p.Version, version)
		if version < highest {
			known = append(known, domain.KeyGap{From: version + 1, To: highest, Cause: domain.GapRestore})
		} else {
			known = slices.Insert(known, 0, domain.KeyGap{From: 1, To: highest, Cause: domain.GapErasure})
		}
		if version == 0 || version == highest {
			restarted = max(restarted, highest)
			if p.First == highest+1 {
				p.First = 1 // its new history is complete
			}
		}
	}
	p.Gaps = p.missingVersionRanges(f, known)
	p.PartlyErased = p.PartlyErased || slices.ContainsFunc(p.Gaps, func(g domain.KeyGap) bool { return g.Cause == domain.GapErasure && g.To > restarted })
}

// missingVersionRanges returns the version ranges within the page that have no message, each with its cause. The cause comes from the
// first known gap that contains the version. Versions in no known gap are reported as erased.
func (p *KeyPage) missingVersionRanges(f KeyFilter, known []domain.KeyGap) (gaps []domain.KeyGap) {
	low, high := max(f.From, 1), cmp.Or(p.Next, p.Version+1)-1
	messages := slices.All(p.Messages)
	if f.Backwards {
		low = p.Next + 1
		high = min(cmp.Or(f.From, p.Version), p.Version)
		messages = slices.Backward(p.Messages)
	}
	for _, m := range messages {
		gaps = appendGaps(gaps, low, m.Version-1, known)
		low = m.Version + 1
	}
	gaps = appendGaps(gaps, low, high, known)
	if f.Backwards {
		slices.Reverse(gaps)
	}
	return gaps
}

// appendGaps appends the missing versions [low, high] to gaps, split into ranges by the reason they are missing.
func appendGaps(gaps []domain.KeyGap, low, high int64, known []domain.KeyGap) []domain.KeyGap {
	for low <= high {
		gap := domain.KeyGap{From: low, To: high, Cause: domain.GapErasure}
		for _, k := range known {
			if k.From > low {
				gap.To = min(gap.To, k.From-1)
			} else if k.To >= low {
				gap.To = min(gap.To, k.To)
				gap.Cause = k.Cause
				gap.Lost = k.Lost
				break
			}
		}
		if last := len(gaps) - 1; last >= 0 && gaps[last].To == low-1 && gaps[last].Cause == gap.Cause && gaps[last].Lost == gap.Lost {
			gaps[last].To = gap.To
		} else {
			gaps = append(gaps, gap)
		}
		low = gap.To + 1
	}
	return gaps
}
