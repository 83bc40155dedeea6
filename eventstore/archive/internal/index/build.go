package index

import (
	"maps"
	"slices"

	"leat/eventstore/archive/internal/codec"
	"leat/eventstore/archive/internal/eventdata"
	"leat/eventstore/archive/internal/filter"
)

// BlockFilterBits is the size of a block's filter, in bits per term. It gives 1 false positive in 15,000.
const BlockFilterBits = 20

// In version 1, the summary of a file with few terms has a coarse filter.
const (
	summaryFilterBits  = 10
	summaryFilterTerms = 2048
)

// Builder makes the index of a file. Only verification builds a version other than the current one.
type Builder struct {
	Index
	version   int
	channels  map[string]bool
	extractor filter.Extractor
	ofFile    []Term
}

// NewBuilder returns a Builder for a version of Details.
func NewBuilder(version int) *Builder {
	return &Builder{version: version, channels: map[string]bool{}}
}

// AddChunk divides a chunk's events into blocks.
func (x *Builder) AddChunk(n int, events codec.ChunkReader) error {
	b := Block{Chunk: n}
	size := 0
	var terms []Term
	for {
		e, err := events.Next()
		if err != nil {
			return err
		}
		if e != nil {
			b.Events++
			if b.Events == 1 {
				b.First = e.Position
			}
			b.Last = e.Position
			x.channels[e.Channel] = true
			size += eventdata.Weight(e)
			terms = b.add(e, terms)
			if x.version == CurrentVersion {
				terms = x.extractor.Append(terms, e)
			}
		}
		if b.Events > 0 && (e == nil || size >= codec.BlockBytes) {
			x.addBlock(b, distinct(terms))
			b = Block{Chunk: n, Skip: b.Skip + b.Events}
			size = 0
			terms = terms[:0]
		}
		if e == nil {
			return nil
		}
	}
}

func (x *Builder) addBlock(b Block, terms []Term) {
	b.Version = x.version
	b.limitSpans(maxSpansPerBlock)
	b.Terms = NewFilter(terms, BlockFilterBits, b.Earliest)
	x.Blocks = append(x.Blocks, b)
	x.ofFile = append(x.ofFile, terms...)
}

// Finish returns the index, and the terms of the whole file, some of them repeatedly.
func (x *Builder) Finish() (*Index, []Term) {
	if x.version == KeysVersion {
		if x.ofFile = distinct(x.ofFile); len(x.ofFile) <= summaryFilterTerms {
			x.Terms = NewFilter(x.ofFile, summaryFilterBits, x.Summary().Earliest)
		}
	}
	delete(x.channels, "")
	x.Channels = slices.Sorted(maps.Keys(x.channels))
	return new(x.Index), x.ofFile
}

func distinct(terms []Term) []Term {
	slices.Sort(terms)
	return slices.Compact(terms)
}
