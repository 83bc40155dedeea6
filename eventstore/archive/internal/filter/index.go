package filter

import (
	"bufio"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"hash/crc32"
	"io"
	"slices"

	"golang.org/x/sync/errgroup"

	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/domain"
)

const checksumBytes = 4

// index describes a stored index. It has no header, because the entries of its files say all of this.
type index struct {
	id       id
	shared   bool // a merge has made it
	rows     int
	rowBytes int // without the checksum
}

func (x *index) stride() int64 { return int64(x.rowBytes + checksumBytes) }

func (x *index) size() int64 { return int64(x.rows) * x.stride() }

// appendChecksum appends the checksum of a row. It covers the index's ID and the row's number, so a row fits no other place.
func (x *index) appendChecksum(to []byte, row int, cells []byte) []byte {
	place := binary.BigEndian.AppendUint32(x.id[:], uint32(row))
	return binary.BigEndian.AppendUint32(to, crc32.Update(crc32.Checksum(place, castagnoli), castagnoli, cells))
}

var errChecksum = errors.New("a checksum is wrong")

// check checks a row that is followed by its checksum.
func (x *index) check(row int, data []byte) error {
	if !slices.Equal(x.appendChecksum(nil, row, data[:x.rowBytes]), data[x.rowBytes:x.stride()]) {
		return errChecksum
	}
	return nil
}

// listedIndex is an index with those of its filters that some files use.
type listedIndex struct {
	index
	name    string
	members []member
}

type member struct {
	column
	file int // the file's number in its list
}

// indexesOf groups the filters of files by their indexes. It leaves out those for which skip reports true.
func indexesOf(files Files, skip func(*member) bool) (all []*listedIndex) {
	known := map[index]*listedIndex{}
	var m member
	for m.file = 0; m.file < files.Len; m.file++ {
		f := files.At(m.file)
		var valid bool
		if m.column, valid = f.column(); !valid || skip != nil && skip(&m) {
			continue
		}
		x := known[m.index]
		if x == nil {
			x = &listedIndex{index: m.index, name: m.name(f)}
			known[m.index] = x
			all = append(all, x)
		}
		x.members = append(x.members, m)
	}
	return all
}

// rowReader reads the rows of an index in order.
type rowReader struct {
	*listedIndex
	dir  storage.Store
	file storage.File
	from *bufio.Reader
	row  int
	data []byte
}

// next returns the cells of the next row, which are valid until the next call.
func (r *rowReader) next() (cells []byte, err error) {
	if r.file == nil {
		if r.file, err = r.dir.Open(r.name, r.size()); err != nil {
			return nil, err
		}
		r.from = bufio.NewReaderSize(r.file, int(min(r.size(), 256<<10)))
		r.data = make([]byte, r.stride())
	}
	if _, err = io.ReadFull(r.from, r.data); err == nil {
		err = r.check(r.row, r.data)
	}
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", r.dir.Path(r.name), err)
	}
	r.row++
	return r.data[:r.rowBytes], nil
}

func (r *rowReader) close() {
	if r.file != nil {
		_ = r.file.Close() // errors do not matter after reading
	}
}

// outage returns a read error unless it only shows that an index is missing or damaged.
func outage(ctx context.Context, err error) error {
	if storage.IsOutage(err) {
		return cmp.Or(ctx.Err(), err)
	}
	return ctx.Err()
}

// Digests reads each index of the files once, and returns the digest of each file's filter. It is zero if the filter is missing or
// damaged.
func Digests(ctx context.Context, dir storage.Store, files Files) ([]domain.Digest, error) {
	digests := make([]domain.Digest, files.Len)
	indexes := indexesOf(files, nil)
	slices.SortFunc(indexes, func(a, b *listedIndex) int { return cmp.Compare(len(a.members), len(b.members)) }) // a merge may soon replace the small ones
	var group errgroup.Group
	group.SetLimit(8)
	for _, x := range indexes {
		group.Go(func() error { return outage(ctx, x.digest(ctx, dir, digests)) })
	}
	return digests, group.Wait()
}

func (x *listedIndex) digest(ctx context.Context, dir storage.Store, digests []domain.Digest) error {
	sums := make([]hash.Hash, len(x.members))
	for i := range sums {
		sums[i] = sha256.New()
	}
	r := rowReader{listedIndex: x, dir: dir}
	defer r.close()
	for range x.rows {
		cells, err := r.next()
		if err = cmp.Or(ctx.Err(), err); err != nil {
			return err
		}
		for i, m := range x.members {
			sums[i].Write(cells[m.offset:][:m.width])
		}
	}
	for i, m := range x.members {
		sums[i].Sum(digests[m.file][:0])
	}
	return nil
}
