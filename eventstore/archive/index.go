package archive

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"sync"

	"github.com/klauspost/compress/zstd"

	"leat/eventstore"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/wire"
)

const (
	indexExtension = ".index"
	indexFormat    = "leat-index-1" // readers treat an index in any other format as damaged
)

// blockBytes is the target size of a block, in bytes of NDJSON. Tests lower it.
var blockBytes = 512 << 10

// index says which parts of a file a lookup has to read. It has positions, ids, times, the names of channels, and filters
// of routing keys. An erasure replaces it together with its file.
type index struct {
	Tail     int64       `json:"tail"` // offset of the file's trailer, which contains its nonce
	Chunks   []fileChunk `json:"chunks"`
	Blocks   []block     `json:"blocks"`
	Channels []string    `json:"channels"`
	Terms    filter      `json:"terms,omitempty"` // Bloom filter of the whole file, for its summary in the manifest
}

// detailed reports whether the index has the optional lookup fields (see the details type), which indexes from older
// releases lack.
func (x *index) detailed() bool { return len(x.Blocks) == 0 || x.Blocks[0].detailed() }

// fileChunk is a range of bytes that can be decoded alone: a zstd frame, or a row group.
type fileChunk struct {
	Offset int64 `json:"offset"`
	Size   int64 `json:"size"`
	// The checksum also covers the file's trailer with its nonce. So once an erasure has replaced the file, the
	// checksum cannot be used to confirm a guess about erased data.
	Sum []byte `json:"sum"`
}

// block is a sequence of consecutive events within a chunk.
type block struct {
	keys
	Chunk  int                 `json:"chunk"`
	Skip   int64               `json:"skip,omitempty"` // number of events that precede the block in its chunk
	Events int64               `json:"events"`
	First  eventstore.Position `json:"first"`
	Last   eventstore.Position `json:"last"`
}

func chunkSum(tail []byte, data io.Reader) ([]byte, error) {
	sum := sha256.New()
	sum.Write(tail)
	_, err := io.Copy(sum, data)
	return sum.Sum(nil)[:checksumBytes], err
}

// buildIndex builds the index of a file that the caller has verified.
func (f *File) buildIndex(file io.ReaderAt) (x *index, err error) {
	x = &index{}
	if x.Chunks, x.Tail, err = f.Format.layout().chunks(file, f.Size); err != nil {
		return nil, err
	}
	tail, err := io.ReadAll(io.NewSectionReader(file, x.Tail, f.Size-x.Tail))
	if err != nil {
		return nil, err
	}
	channels, terms := map[string]bool{}, map[term]bool{}
	for i := range x.Chunks {
		c := &x.Chunks[i]
		if c.Sum, err = chunkSum(tail, io.NewSectionReader(file, c.Offset, c.Size)); err != nil {
			return nil, err
		}
		events, err := f.Format.layout().open(file, f.Size, i, c)
		if err != nil {
			return nil, err
		}
		err = x.addBlocks(i, events, channels, terms)
		if events.close(); err != nil {
			return nil, err
		}
	}
	var events int64
	for i := range x.Blocks {
		events += x.Blocks[i].Events
	}
	if events != f.Events {
		return nil, fmt.Errorf("it has %d events, and the manifest says %d", events, f.Events)
	}
	if len(terms) <= fileFilterTerms {
		x.Terms = newFilter(terms, fileFilterBits, x.summary().Earliest)
	}
	delete(channels, "")
	x.Channels = slices.Sorted(maps.Keys(channels))
	return x, nil
}

// addBlocks divides a chunk's events into index blocks. It also collects their terms (hashed routing keys and cause
// IDs) in ofFile, until there are too many for a file-level Bloom filter.
func (x *index) addBlocks(n int, events chunkReader, channels map[string]bool, ofFile map[term]bool) error {
	b, size, terms := block{Chunk: n}, 0, map[term]bool{}
	for {
		e, err := events.next()
		if err != nil {
			return err
		}
		if e != nil {
			if b.Events++; b.Events == 1 {
				b.First = e.Position
			}
			b.Last, channels[e.Channel], size = e.Position, true, size+weight(e)
			b.add(e, terms)
		}
		if b.Events > 0 && (e == nil || size >= blockBytes) {
			b.shrink(blockSpans)
			if b.Terms = newFilter(terms, blockFilterBits, b.Earliest); len(ofFile) <= fileFilterTerms {
				maps.Copy(ofFile, terms)
			}
			clear(terms)
			x.Blocks = append(x.Blocks, b)
			b, size = block{Chunk: n, Skip: b.Skip + b.Events}, 0
		}
		if e == nil {
			return nil
		}
	}
}

// weight estimates the memory of an event.
func weight(e *wire.Event) int {
	return 128 + len(e.Bytes()) + len(e.Headers) + len(e.Data) + 8*(len(e.Messages)+len(e.Origins))
}

// summary merges the search keys of all blocks into those of the whole file.
func (x *index) summary() *keys {
	all := &keys{}
	for i := range x.Blocks {
		all.merge(&x.Blocks[i].keys)
	}
	all.shrink(fileSpans)
	all.Terms = x.Terms
	return all
}

func (f *File) indexName() string { return f.Name + indexExtension }

// writeIndex indexes a verified file, and stores a summary of the index in the file's manifest entry.
func (f *File) writeIndex(dir storage.Store, file io.ReaderAt) error {
	x, err := f.buildIndex(file)
	if err != nil {
		return fmt.Errorf("index %s: %w", f.Name, err)
	}
	f.Index = base64.StdEncoding.EncodeToString(f.bind(x.summary()))
	return dir.Write(f.indexName(), func(to *os.File) error {
		_, err := to.Write(f.bind(x))
		return err
	})
}

// readIndex returns nil if the file has no valid index.
func (f *File) readIndex(dir storage.Store) (*index, error) {
	data, err := dir.ReadFile(f.indexName())
	if x := new(index); err == nil && f.unbind(data, x) && x.fits(f) {
		return x, nil
	}
	return nil, unlessMissing(err)
}

// maxTail limits a file's trailer. It is far larger than any Parquet footer.
const maxTail = 64 << 20

// fits reports whether the ranges of an index lie within its file, and end near the size that the manifest states.
func (x *index) fits(f *File) bool {
	return x.Tail >= 0 && x.Tail <= f.Size && f.Size-x.Tail <= maxTail &&
		!slices.ContainsFunc(x.Chunks, func(c fileChunk) bool { return c.Offset < 0 || c.Size < 0 || c.Size > x.Tail-c.Offset }) &&
		!slices.ContainsFunc(x.Blocks, func(b block) bool { return b.Chunk < 0 || b.Chunk >= len(x.Chunks) })
}

// readSummary returns nil if the manifest has no valid summary of the file.
func (f *File) readSummary() *keys {
	data, err := base64.StdEncoding.DecodeString(f.Index)
	if k := new(keys); err == nil && f.unbind(data, k) {
		return k
	}
	return nil
}

const checksumBytes = 16

// These constructors fail only on invalid options.
var (
	indexEncoder = sync.OnceValue(func() *zstd.Encoder { e, _ := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1)); return e })
	indexDecoder = sync.OnceValue(func() *zstd.Decoder { d, _ := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1)); return d })
)

// bind encodes a value with a checksum that also covers the file's digest. So one check finds both damage and staleness.
func (f *File) bind(v any) []byte {
	packed := indexEncoder().EncodeAll(wire.MustAppend(nil, v), nil)
	return append(f.checksum(packed), packed...)
}

func (f *File) unbind(data []byte, v any) bool {
	if len(data) < checksumBytes || !bytes.Equal(data[:checksumBytes], f.checksum(data[checksumBytes:])) {
		return false
	}
	text, err := indexDecoder().DecodeAll(data[checksumBytes:], nil)
	return err == nil && json.Unmarshal(text, v) == nil
}

func (f *File) checksum(packed []byte) []byte {
	sum := sha256.Sum256(slices.Concat([]byte(indexFormat), f.SHA256[:], packed))
	return sum[:checksumBytes]
}

// withVerified verifies the file against its digest in the manifest, and passes it to use.
func (f *File) withVerified(dir storage.Store, use func(io.ReaderAt) error) error {
	file, err := dir.Open(f.Name, f.Size)
	if err != nil {
		return f.blame(err)
	}
	defer file.Close()
	return f.blame(storage.Spool(file, func(local storage.File) error {
		sum := sha256.New()
		if _, err := io.Copy(sum, io.NewSectionReader(local, 0, f.Size)); err != nil {
			return fmt.Errorf("read %s: %w", dir.Path(f.Name), err)
		}
		if local.Size() != f.Size || eventstore.Digest(sum.Sum(nil)) != f.SHA256 {
			return f.damaged(dir)
		}
		return use(local)
	}))
}

func (f *File) damaged(dir storage.Store) error {
	return fmt.Errorf("%s is not what was archived: leat verify --archive tells more", dir.Path(f.Name))
}

// AddIndexes builds an index for each archive file whose index is missing, invalid or from an earlier release. It
// returns the manifest and the number of files indexed, and calls progress after each file. It needs no broker.
func AddIndexes(ctx context.Context, location string, progress func(done, end eventstore.Position)) (all Manifest, added int, err error) {
	dir, err := storage.At(ctx, location)
	if err == nil {
		err = checkFilled(dir) // require an existing archive, because the edit call below would create one
	}
	if err != nil {
		return all, 0, err
	}
	err = edit(ctx, nil, location, func(dir storage.Store, m *Manifest) error {
		var damage damageList
		added, err = m.addIndexes(ctx, dir, &damage, progress)
		all = *m
		return cmp.Or(err, damage.err())
	})
	return all, added, err
}

// addIndexes is AddIndexes for a locked archive. It adds the files that it cannot read to a list.
func (m *Manifest) addIndexes(ctx context.Context, dir storage.Store, damage *damageList, progress func(done, end eventstore.Position)) (added int, err error) {
	for i := range m.Files {
		f := &m.Files[i]
		x, err := f.readIndex(dir)
		switch summary := f.readSummary(); {
		case err != nil || ctx.Err() != nil:
			return added, cmp.Or(err, ctx.Err())
		case x == nil || !x.detailed():
			if err = f.withVerified(dir, func(file io.ReaderAt) error { return f.writeIndex(dir, file) }); err == nil {
				added++
			}
		case summary == nil || summary.detailed() != x.summary().detailed(): // an older release dropped the summary from the manifest, or a run was interrupted
			f.Index = base64.StdEncoding.EncodeToString(f.bind(x.summary()))
			added++
		}
		if err := damage.absorb(ctx, err); err != nil {
			return added, err
		}
		progress(f.To, m.last())
	}
	return added, m.save(dir)
}
