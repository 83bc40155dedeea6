package layout

import (
	"bytes"
	"fmt"
	"io"

	"leat/eventstore/archive/internal/codec"
	"leat/eventstore/archive/internal/index"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/wire"
)

// ReadTail reads what follows the file's chunks. ReadChunk verifies it.
func (f *File) ReadTail(dir storage.Store, x *index.Index) (codec.Pieces, error) {
	data, err := f.readRange(dir, x.Tail, f.Size-x.Tail)
	return codec.Pieces{x.Tail: data}, err
}

// ReadChunk reads the nth chunk, and verifies it together with the result of ReadTail. It returns both.
func (f *File) ReadChunk(dir storage.Store, x *index.Index, n int, tail codec.Pieces) (codec.Pieces, error) {
	c := &x.Chunks[n]
	body, err := f.readRange(dir, c.Offset, c.Size)
	if err != nil {
		return nil, err
	}
	if sum, err := chunkSum(tail[x.Tail], bytes.NewReader(body)); err != nil || !bytes.Equal(sum, c.Sum) {
		return nil, fmt.Errorf("%s %w", dir.Path(f.Name), errDigest)
	}
	return codec.Pieces{c.Offset: body, x.Tail: tail[x.Tail]}, nil
}

func (f *File) readRange(dir storage.Store, offset, size int64) ([]byte, error) {
	file, err := dir.Open(f.Name, f.Size)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	if file.Size() != f.Size {
		return nil, fmt.Errorf("%s %w", dir.Path(f.Name), errDigest)
	}
	data := make([]byte, size)
	if _, err := io.ReadFull(io.NewSectionReader(file, offset, size), data); err != nil {
		return nil, fmt.Errorf("read %s: %w", dir.Path(f.Name), err)
	}
	return data, nil
}

// SiftChunk is like Sift, for the blocks with some numbers in one chunk, given the result of ReadChunk.
func (f *File) SiftChunk(x *index.Index, blocks []int, data codec.Pieces, keep func(line []byte) bool, visit func(e *wire.Event, line []byte) error) error {
	chunk := x.Blocks[blocks[0]].Chunk
	events, err := codec.Of(f.Format).Open(data, f.Size, chunk, &x.Chunks[chunk])
	if err != nil {
		return f.unreadable(err)
	}
	defer events.Close()
	for _, n := range blocks {
		if err := events.SkipTo(x.Blocks[n].Skip); err != nil {
			return f.unreadable(err)
		}
		for range x.Blocks[n].Events {
			e, err := events.Sift(keep)
			if err != nil {
				return f.unreadable(err)
			}
			if e == nil {
				continue
			}
			if err := visit(e, events.Line()); err != nil {
				return err
			}
		}
	}
	return nil
}

func (f *File) unreadable(err error) error { return f.Blame(fmt.Errorf("read %s: %w", f.Name, err)) }
