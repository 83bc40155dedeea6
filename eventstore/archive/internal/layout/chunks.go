package layout

import (
	"bytes"
	"cmp"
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

// EachInBlocks is like Each, for some blocks of the file's index in their order. It reads and verifies only their chunks.
func (f *File) EachInBlocks(dir storage.Store, x *index.Index, blocks []index.Block, visit func(e *wire.Event, line []byte) error) error {
	tail, err := f.ReadTail(dir, x)
	if err != nil {
		return f.Blame(err)
	}
	for len(blocks) > 0 {
		chunk := blocks[0].Chunk
		n := 1
		for n < len(blocks) && blocks[n].Chunk == chunk {
			n++
		}
		data, err := f.ReadChunk(dir, x, chunk, tail)
		if err != nil {
			return f.Blame(err)
		}
		events, err := codec.Of(f.Format).Open(data, f.Size, chunk, &x.Chunks[chunk])
		if err != nil {
			return f.unreadable(err)
		}
		err = f.eachInChunk(events, blocks[:n], visit)
		events.Close()
		if err != nil {
			return err
		}
		blocks = blocks[n:]
	}
	return nil
}

func (f *File) eachInChunk(events codec.ChunkReader, blocks []index.Block, visit func(e *wire.Event, line []byte) error) error {
	for i := range blocks {
		if err := events.SkipTo(blocks[i].Skip); err != nil {
			return f.unreadable(err)
		}
		for range blocks[i].Events {
			e, err := events.Next()
			if e == nil {
				return f.unreadable(cmp.Or(err, io.ErrUnexpectedEOF))
			}
			if err := visit(e, events.Line()); err != nil {
				return err
			}
		}
	}
	return nil
}

func (f *File) unreadable(err error) error { return f.Blame(fmt.Errorf("read %s: %w", f.Name, err)) }
